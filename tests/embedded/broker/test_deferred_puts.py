"""Tests deferred puts: a send that finds the broker's lock taken leaves its messages to the lock holder (RA-6, IF-31)."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from jmsclient.errors import DestinationPausedError, InvalidDestinationError
from jmsclient_embedded.pauses import PauseKind
from tests.support.embedded.client import Background, Client, content, in_thread
from tests.support.waiting import wait_until


class LockHolder:
    """A thread that holds the broker's lock until `release` is called. The thread then runs `step` and raises `error`, if given."""

    def __init__(self, client: Client, step: Callable[[], object] = bool, error: Exception | None = None) -> None:
        entered, self._released = threading.Event(), threading.Event()

        def hold() -> None:
            entered.set()
            assert self._released.wait(10)
            step()
            if error is not None:
                raise error

        self._thread = Background(lambda: client.broker.executor.perform(hold))
        assert entered.wait(30)

    def release(self) -> None:
        self._released.set()
        self._thread.result()


def put(client: Client, *bodies: str, queue: str = "q") -> None:
    """Send from a worker thread, because the broker's thread performs the sends of the main thread."""
    in_thread(lambda: client.send(*bodies, queue=queue))


def test_put_does_not_block_and_is_run_by_lock_holder(client: Client) -> None:
    put(client, "made")
    holder = LockHolder(client)
    put(client, "a", "b")
    put(client, "c")
    assert client.broker.dispatcher.queues["q"].queue.stats.visible == 1
    holder.release()
    # The lock holder enqueued the messages without a further broker call.
    assert client.broker.dispatcher.queues["q"].queue.stats.visible == 4
    assert client.bodies() == ["made", "a", "b", "c"]
    assert client.stats().messages_received == 4


@pytest.mark.rule("RA-6")
def test_deferred_puts_keep_order_across_queues(client: Client) -> None:
    for queue in ("q", "r"):
        put(client, "made", queue=queue)
    holder = LockHolder(client)
    for queue, body in (("q", "1"), ("q", "2"), ("r", "3"), ("q", "4"), ("q", "5")):
        put(client, body, queue=queue)
    holder.release()
    assert (client.bodies("q"), client.bodies("r")) == (["made", "1", "2", "4", "5"], ["made", "3"])
    sequences = [[entry.sequence for entry in client.broker.dispatcher.queues[queue].queue.browse()] for queue in ("q", "r")]
    assert sequences == [[1, 3, 4, 6, 7], [2, 5]]


def test_deferred_put_reaches_waiting_receiver(client: Client) -> None:
    put(client, "made")
    _, sink = client.receiver(demand=5)
    sink.wait(1)
    holder = LockHolder(client)
    put(client, "a")
    assert sink.bodies == ["made"]
    holder.release()
    sink.wait(2)
    assert sink.bodies == ["made", "a"]


def test_deferred_put_is_delivered_even_if_the_lock_holders_operation_fails(client: Client) -> None:
    """Covers a put that is run at the end of a failing step, and a put that is run at the start of a failing step."""
    put(client, "made")
    _, sink = client.receiver(demand=5)
    holder = LockHolder(client, error=InvalidDestinationError("no such thing"))
    put(client, "a")
    with pytest.raises(InvalidDestinationError):
        holder.release()
    sink.wait(2)
    client.broker._pending_puts.append((client.broker.dispatcher.queues["q"], [content("b")]))
    with pytest.raises(InvalidDestinationError):
        in_thread(lambda: client.admin.statistics("nowhere"))
    sink.wait(3)
    assert sink.bodies == ["made", "a", "b"]


def test_sender_sees_its_own_deferred_put(client: Client) -> None:
    put(client, "made")
    holder = LockHolder(client)
    actual: list[int] = []

    def put_and_count() -> None:
        client.send("a")
        actual.append(client.admin.statistics("q").messages_current)

    counting = Background(put_and_count)
    wait_until(lambda: client.broker._pending_puts)
    holder.release()
    counting.result()
    assert actual == [2]


@pytest.mark.rule("IF-31")
def test_put_is_rejected_once_pause_has_returned(client: Client) -> None:
    """A put that is deferred while the pause begins is enqueued.

    A later put is rejected, even while another thread holds the lock.
    """
    put(client, "made")
    dispatch_queue = client.broker.dispatcher.queues["q"]
    pausing = LockHolder(
        client,
        lambda: client.broker.pause_control.change(
            dispatch_queue.flags, [dispatch_queue], dispatch_queue.destination, PauseKind.PRODUCTION, True
        ),
    )
    put(client, "before")
    pausing.release()
    assert dispatch_queue.queue.stats.visible == 2
    holder = LockHolder(client)
    assert not client.broker._defer_put(dispatch_queue, [content("after")])
    refused = Background(lambda: client.send("after"))
    holder.release()
    with pytest.raises(DestinationPausedError):
        refused.result()
    assert client.bodies() == ["made", "before"]


def test_put_during_queue_deletion_recreates_queue(client: Client) -> None:
    client.admin.create_queue("q")
    dispatch_queue = client.broker.dispatcher.queues["q"]
    holder = LockHolder(client, lambda: client.broker.catalogue.delete(dispatch_queue.destination, client.broker.discard_all))
    put(client, "a")
    holder.release()
    assert client.bodies() == ["a"]
    assert client.broker.dispatcher.queues["q"] is not dispatch_queue


def test_failing_deferred_put_does_not_affect_lock_holder(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    put(client, "made")
    client.broker._pending_puts.append((client.broker.dispatcher.queues["q"], [None]))  # type: ignore[list-item]
    assert client.stats().messages_current == 1
    assert "could not be put" in caplog.text


def test_put_blocks_when_too_many_puts_are_deferred(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient_embedded.broker.core.MAX_PENDING_PUTS", 2)
    put(client, "made")
    holder = LockHolder(client)
    put(client, "a")
    put(client, "b")
    third = Background(lambda: client.send("c"))
    wait_until(lambda: len(client.broker._pending_puts) == 2)
    assert third.running
    holder.release()
    third.result()
    assert client.bodies() == ["made", "a", "b", "c"]
