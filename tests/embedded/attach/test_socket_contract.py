"""Tests the transport contract through a store's socket, beyond the conformance checks: delivery counts and disconnects."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import (
    InvalidDestinationError,
    MessageFormatError,
    RequestTimeoutError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.transport.contract import ACCEPT, Arrival, Outcome, Receiver, ReceiverSpec, Verb
from jmsclient_embedded.attach import client_connection, frames, remote, server_receiver
from tests.support.embedded.attach import AttachedClient, open_store, threads_named
from tests.support.embedded.client import Client, Listener, content, in_thread
from tests.support.waiting import TIMEOUT, wait_until


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def holder(store: Path) -> Iterator[Client]:
    with open_store(store) as client:
        yield client


@pytest.mark.rule("IF-11")
def test_hand_over_is_written_to_the_journal_before_the_call_returns(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("seen", "unseen")
    receiver, arrivals = attached.take(2)
    receiver.handing_over(arrivals[:1])
    journal = holder.broker.store.journal  # type: ignore[union-attr]
    assert list(journal._unstored_counts.values()) == [1]
    attached.disconnect()
    wait_until(lambda: sorted(holder.states()) == [("visible", 0), ("visible", 1)])


@pytest.mark.rule("IF-11")
def test_non_persistent_hand_over_is_counted_after_disconnect(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("seen", "unseen", "called off", persistent=False)
    _, arrivals = attached.take(3)
    arrivals[0].handed_over = True
    arrivals[2].handed_over = True
    arrivals[2].handed_over = False
    attached.session.flush(None)
    attached.disconnect()
    wait_until(lambda: holder.states() == [("visible", 1), ("visible", 0), ("visible", 0)])


@pytest.mark.rule("IF-11")
def test_interrupted_hand_over_is_not_counted(holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal handler raises while the client waits for the holder's response, so the application never sees the
    message (IF-40).
    """
    attached = AttachedClient(store)
    attached.send("a")
    receiver, arrivals = attached.take(1)
    with monkeypatch.context() as patched:
        patched.setattr(client_connection.StepFuture, "wait_in_steps", _interrupt)
        with pytest.raises(KeyboardInterrupt):
            receiver.handing_over(arrivals)
    attached.session.flush(None)
    attached.disconnect()
    wait_until(lambda: holder.states() == [("visible", 0)])


def _interrupt(*_: object) -> None:
    raise KeyboardInterrupt


def test_close_times_out_when_holder_is_unresponsive(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("a")
    attached.take(1)
    with holder.broker.executor.lock, pytest.raises(RequestTimeoutError):  # the lock blocks the broker
        attached.transport.close(attached.transport.connection.clock.deadline(0.02))
    wait_until(lambda: holder.states() == [("visible", 0)])
    wait_until(lambda: not threads_named("embedded-attached"))
    assert attached.listener.errors == []


@pytest.mark.rule("IF-10")
def test_disconnect_requeues_messages_held_by_client(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send(*map(str, range(20)))
    attached.take(20)
    assert holder.states() == [("receive", 0)] * 20
    attached.disconnect()
    assert attached.listener.connection_lost.wait(TIMEOUT)
    wait_until(lambda: holder.states() == [("visible", 0)] * 20)
    assert len(attached.listener.errors) == 1


def test_commit_and_rollback_work_through_socket(holder: Client, store: Path) -> None:
    attached = AttachedClient(store, transacted=True)
    holder.send("old")
    receiver, arrivals = attached.take(1)
    receiver.handing_over(arrivals)
    receiver.settle(arrivals, ACCEPT)
    attached.send("new")
    assert sorted(state for state, _ in holder.states()) == ["receive+transaction", "send+transaction"]
    attached.session.rollback(redelivery_delay=0.0, deadline=None)
    assert holder.states() == [("visible", 1)]
    attached.send("new")
    attached.session.commit(None)
    assert holder.states() == [("visible", 1), ("visible", 0)]


@pytest.mark.rule("IF-28")
def test_commit_is_in_doubt_during_disconnect_and_rolled_back_afterwards(holder: Client, store: Path) -> None:
    attached = AttachedClient(store, transacted=True)
    attached.send("a")
    attached.transport.connection.wire.put(lambda: _disconnect(attached))
    with pytest.raises(TransactionInDoubtError):
        attached.session.commit(None)
    assert attached.listener.connection_lost.wait(TIMEOUT)
    with pytest.raises(TransactionRolledBackError):
        attached.session.commit(None)
    wait_until(lambda: holder.states() == [])


def _disconnect(attached: AttachedClient) -> bytes:
    attached.disconnect()
    return b""


def test_send_during_disconnect_is_in_doubt(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    sender = attached.session.open_sender(Queue("q"), None)
    attached.transport.connection.wire.put(lambda: _disconnect(attached))
    with pytest.raises(SendError) as caught:
        sender.send([content("a", message_id="ID:a")], room_deadline=None, confirm_timeout=TIMEOUT)
    assert caught.value.in_doubt == ("ID:a",)


def test_attached_send_waits_for_quota_or_times_out(holder: Client, store: Path) -> None:
    """A send to a full queue waits for capacity, and raises the same error as a local send (IF-31)."""
    holder.admin.create_queue("q", messages_maximum=1)
    attached = AttachedClient(store)
    attached.send("a")
    sender = attached.session.open_sender(Queue("q"), None)
    clock = attached.transport.connection.clock
    with pytest.raises(ResourceAllocationError):
        sender.send([content("b")], room_deadline=clock.deadline(0.05), confirm_timeout=TIMEOUT)
    waiting = threading.Thread(target=lambda: attached.send("c"))
    waiting.start()
    wait_until(lambda: holder.admin.statistics("q").blocked_senders == 1)
    receiver, arrivals = attached.take(1)  # the blocked send does not delay the client's other calls
    receiver.settle(arrivals, ACCEPT)
    waiting.join(TIMEOUT)
    assert not waiting.is_alive()
    assert [state for state, _ in holder.states()] == ["visible"]


def test_disconnect_cancels_blocked_send(holder: Client, store: Path) -> None:
    holder.admin.create_queue("q", messages_maximum=1)
    holder.send("full")
    attached = AttachedClient(store)

    def send() -> None:
        with pytest.raises(SendError):
            attached.send("a")

    waiting = threading.Thread(target=lambda: in_thread(send))
    waiting.start()
    wait_until(lambda: holder.admin.statistics("q").blocked_senders == 1)
    attached.disconnect()
    waiting.join(TIMEOUT)
    wait_until(lambda: holder.admin.statistics("q").blocked_senders == 0)


def test_large_sends_and_deliveries_are_split_into_batches(holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote, "SEND_BYTES", 1000)
    monkeypatch.setattr(server_receiver, "BATCH_BYTES", 1500)
    attached = AttachedClient(store)
    bodies = [str(number) * 300 for number in range(30)]
    attached.send(*bodies)
    receiver, arrivals = attached.take(30)
    assert [arrival.content.body() for arrival in arrivals] == bodies
    assert [arrival.size for arrival in arrivals] == [len(body) for body in bodies]
    receiver.settle(arrivals, ACCEPT)


def test_partly_failed_send_reports_confirmed_and_unsent_messages(
    holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote, "SEND_BYTES", 1000)
    holder.admin.create_queue("q", messages_maximum=5)
    attached = AttachedClient(store)
    sender = attached.session.open_sender(Queue("q"), None)
    messages = [content("x" * 300, message_id=f"ID:{number}") for number in range(8)]
    with pytest.raises(SendError) as caught:
        sender.send(messages, room_deadline=attached.transport.connection.clock.deadline(0.05), confirm_timeout=TIMEOUT)
    ids = [f"ID:{number}" for number in range(8)]
    assert caught.value.confirmed == tuple(ids[:5])
    assert caught.value.unsent == tuple(ids[5:])
    assert holder.states() == [("visible", 0)] * 5


def test_oversized_message_is_not_sent(holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attached = AttachedClient(store)
    monkeypatch.setattr(frames, "FRAME_LIMIT", 100_000)
    with pytest.raises(MessageFormatError, match="limit of 100000"):
        attached.send("x" * 100_000)
    attached.send("a")
    assert holder.states() == [("visible", 0)]


def test_oversized_delivery_closes_only_its_receiver(holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The message is not redelivered in a loop, and the client's other receivers keep working."""
    attached = AttachedClient(store)
    holder.send("x" * 100_000)
    errors: list[Exception | None] = []
    was_closed = threading.Event()
    monkeypatch.setattr(frames, "FRAME_LIMIT", 100_000)
    receiver, sink = attached.receiver()

    def closed(error: Exception | None) -> None:
        errors.append(error)
        was_closed.set()

    sink.closed = closed  # type: ignore[method-assign]
    receiver.request(1)
    assert was_closed.wait(TIMEOUT)
    assert isinstance(errors[0], MessageFormatError)
    assert sink.arrivals == []
    attached.send("a", queue="other")
    attached.take(1, "other")
    attached.session.close(None)
    assert holder.states() == [("visible", 0)]


def test_consumption_pause_recalls_messages_through_socket(holder: Client, store: Path) -> None:
    """A consumption pause recalls the messages that the application has not seen (IF-20)."""
    attached = AttachedClient(store)
    attached.send("a", "b")
    receiver, sink = attached.receiver(demand=2)
    sink.wait(2)
    recalled = threading.Event()
    sink.recall = recalled.set  # type: ignore[method-assign]
    holder.admin.pause_consumption("q")
    assert recalled.wait(TIMEOUT)
    receiver.settle(sink.arrivals, Outcome(verb=Verb.RELEASE))
    attached.session.flush(None)
    assert holder.states() == [("visible", 0)] * 2


def test_browsing_through_socket_leaves_queue_unchanged(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("a", "b")
    receiver, sink = attached.receiver(demand=10, kind="browse")
    receiver.drain(None)
    assert sink.bodies == ["a", "b"]
    assert all(arrival.settled for arrival in sink.arrivals)
    receiver.close(None)
    assert holder.states() == [("visible", 0)] * 2


def test_temporary_destinations_belong_to_attached_connection(holder: Client, store: Path) -> None:
    attached, other = AttachedClient(store, client_id="shop"), AttachedClient(store)
    temporary = attached.session.create_temporary("queue", None)
    spec = ReceiverSpec(destination=temporary)
    with pytest.raises(InvalidDestinationError):
        other.session.open_receiver(spec, Listener(), None)  # type: ignore[arg-type]
    attached.session.delete_temporary(temporary, None)
    with pytest.raises(InvalidDestinationError, match="news"):
        attached.session.unsubscribe("news", None)


def test_sink_can_make_requests_during_delivery(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    seen: list[str] = []
    receivers: list[Receiver] = []

    def reply(batch: list[Arrival]) -> None:
        receivers[0].handing_over(batch)
        receivers[0].settle(batch, ACCEPT)
        attached.session.flush(None)
        seen.extend(attached.send(*[f"answer to {arrival.content.body()}" for arrival in batch], queue="answers"))

    receiver, _ = attached.receiver(on_batch=reply)
    receivers.append(receiver)
    receiver.request(10)
    attached.send("a", "b", "c")
    wait_until(lambda: len(seen) == 3)
    assert holder.states() == []
    assert holder.states("answers") == [("visible", 0)] * 3


def test_messages_arriving_during_close_are_released_without_counting_a_delivery(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    entered, gate = threading.Event(), threading.Event()

    def block(batch: list[Arrival]) -> None:
        entered.set()
        gate.wait(TIMEOUT)

    receiver, sink = attached.receiver(on_batch=block)
    receiver.request(10)
    attached.send("a")
    assert entered.wait(TIMEOUT)
    attached.send("b", "c")
    closing = threading.Thread(target=lambda: receiver.close(None))
    closing.start()
    wait_until(lambda: receiver._stopped)
    gate.set()
    closing.join(TIMEOUT)
    assert sink.bodies == ["a"]
    attached.session.flush(None)
    assert holder.states() == [("visible", 0), ("visible", 0), ("receive", 0)]


def test_drain_timeout_leaves_connection_usable(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    entered, gate = threading.Event(), threading.Event()

    def block(batch: list[Arrival]) -> None:
        entered.set()
        gate.wait(TIMEOUT)

    receiver, _ = attached.receiver(on_batch=block, demand=1)
    attached.send("a")
    assert entered.wait(TIMEOUT)
    with pytest.raises(RequestTimeoutError):
        receiver.drain(attached.transport.connection.clock.deadline(0.02))
    gate.set()
    receiver.drain(None)
    attached.session.flush(None)


def test_concurrent_clients_receive_every_message_once(holder: Client, store: Path) -> None:
    """Two threads send and two threads receive. The receivers disconnect abruptly in every second round (IF-7)."""
    total, lock = 300, threading.Lock()
    taken: list[str] = []

    def sender(number: int) -> None:
        attached = AttachedClient(store)
        for start in range(0, total, 10):
            attached.send(*[f"{number}-{start + index}" for index in range(10)])
        attached.transport.close(None)

    def consumer(number: int) -> None:
        rounds = 0
        while len(taken) < 2 * total:
            attached = AttachedClient(store)
            rounds += 1
            receiver, sink = attached.receiver(demand=40)
            wait_until(lambda: sink.arrivals or len(taken) >= 2 * total)  # noqa: B023
            arrivals = sink.arrivals[:20]
            with lock:
                receiver.handing_over(arrivals)
                receiver.settle(arrivals, ACCEPT)
                attached.session.flush(None)
                taken.extend(str(arrival.content.body()) for arrival in arrivals)
            if (rounds + number) % 2:
                attached.disconnect()
            else:
                attached.transport.close(None)

    threads = [threading.Thread(target=target, args=(number,)) for number in range(2) for target in (sender, consumer)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()
    assert sorted(taken) == sorted(f"{number}-{index}" for number in range(2) for index in range(total))
    wait_until(lambda: holder.states() == [])
