"""Tests `becomes_true`, which is needed because a broker may respond to a management request before it takes effect."""

from jmsclient_amqp.administration.partial import becomes_true


def test_becomes_true_polls_until_condition_holds():
    answers = iter([False, False, True])
    assert becomes_true(lambda: next(answers), timeout=60)


def test_becomes_true_returns_false_on_timeout():
    assert not becomes_true(lambda: False, timeout=0.1)
