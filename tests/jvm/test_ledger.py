"""The session ledger and the rules for closing consumers, without Java."""

import pytest

from jmsclient_jvm.receivers.consumer_rules import Occasion, closing_occasions
from jmsclient_jvm.receivers.ledger import CLOSED, FINISHING, FREE, HOLDING, POLLING, Ending, SessionLedger


def holding(count):
    ledger = SessionLedger()
    record = ledger.add("session", 0.0)
    ledger.begin_poll(record)
    assert ledger.end_poll(record, count, 0.0) is None
    assert (record.state, ledger.free) == (HOLDING, [])
    return ledger, record


@pytest.mark.parametrize(
    ("outcomes", "ending"),
    [([True], Ending.COMMIT), ([False], Ending.ROLLBACK), ([True, True], Ending.COMMIT), ([True, False, True], Ending.ROLLBACK)],
)
def test_session_finishes_with_its_last_outcome(outcomes, ending):
    ledger, record = holding(len(outcomes))
    assert [ledger.settle(record, is_consumed=outcome) for outcome in outcomes] == [*[None] * (len(outcomes) - 1), ending]
    assert record.state is FINISHING
    ledger.end_transaction(record, 1.0)
    assert (record.state, record.is_empty, ledger.free) == (FREE, True, [record])


@pytest.mark.parametrize(("count", "ending", "state"), [(0, Ending.COMMIT, FINISHING), (1, None, HOLDING)])
def test_commit_never_takes_a_message_that_arrives_during_the_poll(count, ending, state):
    ledger, record = holding(1)
    ledger.begin_poll(record)
    assert (ledger.settle(record, is_consumed=True), record.state) == (None, POLLING)
    assert (ledger.end_poll(record, count, 0.0), record.state) == (ending, state)


def test_forced_rollback_outweighs_accepts():
    ledger, record = holding(1)
    ledger.force_rollback(record)
    assert ledger.settle(record, is_consumed=True) is Ending.ROLLBACK


def test_finishing_session_cannot_be_polled():
    ledger, record = holding(1)
    ledger.settle(record, is_consumed=True)
    with pytest.raises(AssertionError, match="FINISHING session cannot become POLLING"):
        ledger.begin_poll(record)


def test_closed_session_never_finishes():
    ledger, record = holding(1)
    ledger.remove(record)
    ledger.remove(record)
    assert (ledger.settle(record, is_consumed=True), record.state, ledger.records) == (None, CLOSED, [])


def test_only_sessions_that_have_been_free_long_enough_are_removed():
    ledger, busy = holding(1)
    old, new = ledger.add("old", 1.0), ledger.add("new", 5.0)
    assert [ledger.remove_idle(2.0), ledger.remove_idle(2.0)] == [old, None]
    assert ledger.records == [busy, new]


@pytest.mark.parametrize(
    ("outlives", "prefetches", "overfetches", "kept_after"),
    [
        (True, False, False, {Occasion.RECEIVE, Occasion.RECEIVE_AFTER_TIMEOUT, Occasion.COMMIT}),
        (True, False, True, {Occasion.RECEIVE, Occasion.COMMIT}),
        (True, True, False, set()),
        (False, True, True, set(Occasion) - {Occasion.REPEATED_FAILURE}),
    ],
)
def test_consumer_stays_open_only_if_it_keeps_no_messages_or_holds_a_subscription(outlives, prefetches, overfetches, kept_after):
    occasions = closing_occasions(source_outlives_consumers=outlives, prefetches=prefetches, overfetches=overfetches)
    assert set(Occasion) - occasions == kept_after
