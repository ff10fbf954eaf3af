"""Tests that batched accepts (IF-39) and asynchronous sends from the main thread take effect before any later call."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from jmsclient.errors import DestinationPausedError
from jmsclient.events import Event
from jmsclient.transport.contract import ACCEPT, RETRY
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import Background, Client, Connect, content, in_thread, mark_handed_over
from tests.support.waiting import wait_until


@pytest.mark.rule("IF-39")
def test_batched_accept_is_applied_before_next_query(client: Client) -> None:
    client.send("a", "b")
    receiver, (first, second) = client.take(2, hand_over=True)
    receiver.accept(first)
    assert first.settled
    assert len(client.broker.settler.batched_accepts) == 1
    assert client.states() == [("receive", 1)]
    assert not client.broker.settler.batched_accepts
    receiver.accept(second)
    assert client.stats().messages_acknowledged == 2


@pytest.mark.rule("IF-39")
def test_batched_accept_is_applied_before_connection_loss(connect: Connect) -> None:
    client, other = connect(), connect()
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    receiver.accept(arrivals[0])
    simulate_connection_loss(client.transport)
    assert other.states() == [("visible", 1)]
    receiver.accept(arrivals[1])  # ignored, because the receiver's connection is lost
    assert other.states() == [("visible", 1)]
    assert other.broker.settler.stale == 1


@pytest.mark.rule("IF-40")
def test_interrupted_and_repeated_accept_counts_once(client: Client) -> None:
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    for _ in range(2):
        receiver.accept(arrivals[0])
        arrivals[0].settled = False  # simulates an interrupt between batching the accept and marking it settled
    receiver.settle(arrivals[:1], ACCEPT)
    assert client.states() == [("receive", 1)]
    assert client.stats().messages_acknowledged == 1


@pytest.mark.rule("IF-39")
def test_later_settlement_does_not_override_a_batched_accept(client: Client) -> None:
    client.send("a")
    receiver, (arrival,) = client.take(1, hand_over=True)
    receiver.accept(arrival)
    receiver.settle([arrival], RETRY)
    assert client.states() == []


@pytest.mark.rule("IF-32")
def test_accept_admits_blocked_sender_immediately(client: Client) -> None:
    client.admin.create_queue("q", messages_maximum=1)
    client.send("a")
    receiver, (arrival,) = client.take(1, hand_over=True)
    sending = Background(lambda: client.send("b"))
    wait_until(lambda: client.stats().blocked_senders == 1)
    receiver.accept(arrival)
    sending.result()
    assert not client.broker.settler.batched_accepts


@pytest.mark.rule("IF-34")
def test_accept_immediately_dispatches_the_next_message_of_a_unit_of_order(client: Client) -> None:
    client.admin.create_queue("q", unit_of_order="unit")
    client.send(*(content(body, properties={"unit": "u"}) for body in "ab"))
    receiver, sink = client.receiver(demand=2)
    sink.wait(1)
    mark_handed_over(receiver, sink.arrivals)
    receiver.accept(sink.arrivals[0])
    sink.wait(2)
    assert sink.bodies == ["a", "b"]


@pytest.mark.rule("IF-11")
def test_accept_of_stored_message_is_not_batched(connect: Connect, tmp_path: Path) -> None:
    client = connect(f"embedded:?store={tmp_path / 'store.db'}")
    client.send(content("kept"), content("passing", persistent=False))
    receiver, (kept, passing) = client.take(2, hand_over=True)
    receiver.accept(kept)
    assert not client.broker.settler.batched_accepts
    receiver.accept(passing)
    assert len(client.broker.settler.batched_accepts) == 1
    client.session.flush(None)
    assert client.states() == []


def test_main_thread_sends_keep_order_with_later_calls(client: Client) -> None:
    """The main thread does not wait for each send, but later calls still see all of the messages."""
    assert threading.current_thread() is threading.main_thread()
    client.send("made")  # the first send creates the queue and is synchronous
    for number in range(50):
        client.send(str(number))
    in_thread(lambda: client.send("other"))
    assert client.bodies() == ["made", *map(str, range(50)), "other"]


@pytest.mark.rule("IF-31")
def test_main_thread_send_after_pause_is_rejected(client: Client, events: list[Event]) -> None:
    client.send("a")
    client.admin.pause_production("q")
    try:
        client.send("b")
    except DestinationPausedError:
        pass
    else:
        raise AssertionError("a paused queue took a message")
    assert client.bodies() == ["a"]


@pytest.mark.rule("IF-34")
def test_commit_immediately_dispatches_the_next_message_of_a_unit_of_order(connect: Connect) -> None:
    client = connect(transacted=True)
    client.admin.create_queue("q", unit_of_order="unit")
    client.send(*(content(body, properties={"unit": "u"}) for body in "ab"))
    client.commit()
    receiver, sink = client.receiver(demand=2)
    sink.wait(1)
    mark_handed_over(receiver, sink.arrivals)
    receiver.accept(sink.arrivals[0])
    client.commit()
    sink.wait(2)
    assert sink.bodies == ["a", "b"]


def test_main_thread_send_blocks_when_backlog_is_full(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.send("made")
    monkeypatch.setattr("jmsclient_embedded.broker.core.MAX_PENDING_PUTS", 0)
    for number in range(20):
        client.send(str(number))
        # The finished send may still be counted, because it is removed after its response.
        assert client.broker.executor.backlog <= 1
    assert client.bodies() == ["made", *map(str, range(20))]
