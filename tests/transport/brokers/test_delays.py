"""The check of a delay on ActiveMQ Classic. `tests/scenarios/interop/test_shipped_classic.py` runs its trial on that broker."""

import threading
from types import SimpleNamespace

import pytest

from jmsclient import ConfigurationError, ConnectionLostError
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.brokers import delays


def due_in(seconds):
    return [PlainContent(kind=MessageKind.TEXT, body="tea", delivery_time=seconds and SYSTEM_CLOCK.wall() + seconds)]


def check_that_meets(error):
    def open_session(**_):
        raise error

    return delays.SchedulerCheck(SimpleNamespace(open_session=open_session), SYSTEM_CLOCK)


@pytest.mark.parametrize(("seconds", "is_needed"), [(None, False), (-1, False), (60, True)])
def test_only_a_message_that_is_not_due_needs_the_check(seconds, is_needed):
    assert check_that_meets(None).is_needed(due_in(seconds)) is is_needed


def test_scheduler_that_cannot_be_tested_allows_delays_and_warns_once(monkeypatch, caplog):
    monkeypatch.setattr(delays, "_first_warning", threading.Lock())
    for _ in range(2):
        scheduler = check_that_meets(ConfigurationError("no temporary queues"))
        scheduler.check()
        assert not scheduler.is_needed(due_in(60))
    assert [record.event for record in caplog.records] == ["delay_unconfirmed"]


def test_lost_connection_decides_nothing():
    scheduler = check_that_meets(ConnectionLostError("cut"))
    with pytest.raises(ConnectionLostError):
        scheduler.check()
    assert scheduler.is_needed(due_in(60))
