"""Messages that expire before delivery are settled once, never delivered, and do not prolong a receive (RA-11, IF-19)."""

from __future__ import annotations

import threading
import time
from typing import Any

import pytest

from jmsclient import Connection, connect
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.contract import EXPIRE, RELEASE, Arrival, Outcome
from tests.support.jms import fill
from tests.support.waiting import TIMEOUT, wait_until


@pytest.mark.rule("IF-19")
@pytest.mark.parametrize("timeout", [0.0, 0.2])
def test_receive_times_out_despite_endless_expired_messages(monkeypatch: pytest.MonkeyPatch, timeout: float) -> None:
    """The broker redelivers the expired messages endlessly, however the client settles them."""
    settle = ScriptedReceiver.settle

    def offered_again(self: ScriptedReceiver, arrivals: list[Arrival], outcome: Outcome) -> None:
        settle(self, arrivals, RELEASE if outcome == EXPIRE else outcome)

    monkeypatch.setattr(ScriptedReceiver, "settle", offered_again)
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        sender = connection.create_session().create_producer("Q", time_to_live=0.001)
        sender.send_many(["old"] * 10)
        time.sleep(0.002)
        consumer = connection.create_session().create_consumer("Q")
        results: list[Any] = []
        receiving = threading.Thread(target=lambda: results.append(consumer.receive(timeout)), daemon=True)
        receiving.start()
        receiving.join(TIMEOUT)
        assert results == [None]
        assert consumer.read_ahead.expired >= 10


@pytest.mark.rule("IF-19")
def test_receive_no_wait_skips_expired_messages(clocked_connection: Connection, clock: ManualClock) -> None:
    session = clocked_connection.create_session()
    session.create_producer("Q", time_to_live=5).send_many([str(number) for number in range(50)])
    session.create_producer("Q").send("new")
    consumer = session.create_consumer("Q")
    fill(consumer, 51)
    clock.advance(6)
    message = consumer.receive_no_wait()
    assert message is not None
    assert message.text == "new"
    assert (consumer.receive_no_wait(), consumer.read_ahead.expired) == (None, 50)


@pytest.mark.rule("IF-19")
def test_listener_receives_only_unexpired_messages(clocked_connection: Connection, clock: ManualClock) -> None:
    session = clocked_connection.create_session()
    session.create_producer("Q", time_to_live=5).send_many([str(number) for number in range(50)])
    session.create_producer("Q").send("new")
    listening = clocked_connection.create_session()
    consumer = listening.create_consumer("Q")
    fill(consumer, 51)
    clock.advance(6)
    seen: list[str | None] = []
    consumer.listener = lambda message: seen.append(message.text)
    wait_until(lambda: seen == ["new"])
    assert consumer.read_ahead.expired == 50


@pytest.mark.rule("RA-11")
def test_browser_skips_messages_that_expire_during_iteration(clocked_connection: Connection, clock: ManualClock) -> None:
    session = clocked_connection.create_session()
    session.create_producer("Q").send("first")
    session.create_producer("Q", time_to_live=5).send_many([str(number) for number in range(50)])
    session.create_producer("Q").send("last")
    iterator = iter(session.create_browser("Q"))
    assert next(iterator).text == "first"
    clock.advance(6)
    assert [message.text for message in iterator] == ["last"]
