"""Tests that a send after the handler has returned raises an error, so that no message is lost silently (TR-37, TR-62)."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jmsclient import (
    Delivery,
    IllegalStateError,
    Message,
    MessageConsumer,
    MessageProducer,
    Retry,
    Session,
    Status,
    TransientError,
    Worker,
)
from jmsclient.destination import parse_destination
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing import TestBroker
from jmsclient.trigger.delivery import PendingMessage
from jmsclient.trigger.execution.handler_session import NO_THREAD
from tests.support.waiting import wait_until

Q = "queue:///orders"
OUT = "queue:///invoices"


@pytest.mark.parametrize("settings", [{}, {"outbox": True}, {"transacted": True}], ids=str)
def test_message_is_copied_when_send_is_called(jms, settings):
    worker = Worker(history="sqlite:replaced-by-the-fixture.db")

    @worker.trigger(Q, **settings)
    def fan_out(delivery: Delivery):
        reused = Message({"line": 0})
        for line in (1, 2):
            reused.body["line"] = line
            reused.set_property("uuid", f"line-{line}")
            delivery.send(OUT, reused)
            delivery.send("audit", delivery.message)
            delivery.message.correlation_id = str(line)

    jms.run(worker)
    jms.send(Q, "order")
    assert [(message.body, message.properties["uuid"]) for message in jms.sent(OUT)] == [
        ({"line": 1}, "line-1"),
        ({"line": 2}, "line-2"),
    ]
    assert [message.correlation_id for message in jms.sent("audit")] == [None, "1"]


def new_delivery(name: str = "t") -> Delivery:
    return Delivery(message=Message("a"), trigger=name, status=Status.NEW, attempt=1, history_entry=None, fencing_token=0)


def sent(broker: TestBroker) -> list[Any]:
    return [message.body for message in broker.messages(OUT)]


def assert_send_rejected(kept: list[Delivery]) -> None:
    """Assert that each delivery rejects a send because its handler has returned."""
    assert kept
    for delivery in kept:
        with pytest.raises(IllegalStateError, match="the handler of this message has returned"):
            delivery.send(OUT, "late")


@pytest.mark.rule("TR-37")
def test_send_after_handler_returned_raises() -> None:
    kept: list[Delivery] = []
    worker = Worker()

    @worker.trigger(Q, concurrency=2)
    def book(body: str, delivery: Delivery) -> None:
        delivery.send(OUT, body)
        kept.append(delivery)

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        assert_send_rejected(kept)
        assert sent(broker) == ["a"]


@pytest.mark.rule("TR-37")
def test_send_from_task_outliving_async_handler_raises() -> None:
    errors: list[Exception] = []
    tasks: list[asyncio.Task[None]] = []
    worker = Worker()

    async def later(delivery: Delivery, returned: asyncio.Event) -> None:
        delivery.send(OUT, "in time")
        await returned.wait()
        await asyncio.sleep(0)
        try:
            delivery.send(OUT, "late")
        except IllegalStateError as error:
            errors.append(error)

    @worker.trigger(Q)
    async def book(body: str, delivery: Delivery) -> None:
        returned = asyncio.Event()
        tasks.append(asyncio.create_task(later(delivery, returned)))
        await asyncio.sleep(0)
        returned.set()

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: errors)
        wait_until(lambda: sent(broker) == ["in time"])


@pytest.mark.rule("TR-48")
def test_send_after_batch_handler_returned_raises() -> None:
    kept: list[Delivery] = []
    worker = Worker()

    @worker.trigger(Q, batch=3)
    def book(bodies: list[str], deliveries: list[Delivery]) -> None:
        for body, delivery in zip(bodies, deliveries, strict=True):
            delivery.send(OUT, body)
        kept.extend(deliveries)

    @worker.trigger("queue:///async", batch=3)
    async def later(deliveries: list[Delivery]) -> None:
        kept.extend(deliveries)

    with TestBroker(worker) as broker:
        for body in "abc":
            broker.send(Q, body)
            broker.send("queue:///async", body)
        wait_until(lambda: sum(trigger.counters["completed"] for trigger in worker.triggers.values()) == 6)
        assert len(kept) == 6
        assert_send_rejected(kept)
        assert sent(broker) == ["a", "b", "c"]


@pytest.mark.rule("TR-63")
def test_send_after_join_handler_returned_raises(tmp_path: Path) -> None:
    kept: list[Delivery] = []
    worker = Worker(history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.join(["queue:///left", "queue:///right"], "and", "activation")
    def both(messages: list[Message], delivery: Delivery) -> None:
        delivery.send(OUT, "both")
        kept.append(delivery)

    with TestBroker(worker) as broker:
        for side in ("left", "right"):
            broker.send(f"queue:///{side}", side, properties={"activation": "1"})
        wait_until(lambda: sent(broker) == ["both"])
        assert_send_rejected(kept)


@pytest.mark.rule("TR-57")
def test_delivery_of_failed_attempt_rejects_sends() -> None:
    kept: list[Delivery] = []
    worker = Worker(history="memory:")

    @worker.trigger(Q, retry=Retry(1, first=0.01, factor=1))
    def book(body: str, delivery: Delivery) -> None:
        assert_send_rejected(kept) if kept else None
        kept.append(delivery)
        delivery.send(OUT, f"attempt {len(kept)}")
        if len(kept) == 1:
            raise TransientError("busy")

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        assert_send_rejected(kept)
        assert sent(broker) == ["attempt 2"]


@pytest.mark.rule("TR-37")
def test_send_raises_and_is_dropped_if_the_handler_returns_during_the_call(monkeypatch: pytest.MonkeyPatch) -> None:
    delivery = new_delivery()
    outgoing: list[Any] = []

    def overtaken(text: Any) -> Any:
        outgoing.extend(delivery.mark_returned())
        return parse_destination(text)

    monkeypatch.setattr("jmsclient.trigger.delivery.parse_destination", overtaken)
    with pytest.raises(IllegalStateError, match="has returned"):
        delivery.send(OUT, "late")
    assert outgoing == []


@pytest.mark.rule("TR-37")
def test_message_queued_just_before_the_handler_returns_is_sent() -> None:
    delivery = new_delivery()

    early = PendingMessage(
        destination=parse_destination(OUT),
        message=Message("in time"),
        persistent=None,
        priority=None,
        time_to_live=None,
        delivery_delay=None,
    )

    class RacingList(list[Any]):
        def append(self, pending: Any) -> None:
            super().append(early)
            assert not delivery._was_queued_after_return(early)
            super().append(pending)

    delivery._pending = RacingList()
    assert [pending.message.body for pending in delivery.mark_returned()] == ["in time"]


@pytest.mark.rule("TR-37")
def test_each_send_that_races_with_the_handlers_return_either_succeeds_or_raises() -> None:
    for _ in range(100):
        delivery = new_delivery()
        begin = threading.Barrier(4)
        accepted: list[Message] = []

        def send(delivery: Delivery = delivery, begin: threading.Barrier = begin, accepted: list[Message] = accepted) -> None:
            begin.wait(30)
            try:
                for number in range(50):
                    message = Message(f"{threading.current_thread().name}-{number}")
                    delivery.send(OUT, message)
                    accepted.append(message)
            except IllegalStateError:
                pass

        threads = [threading.Thread(target=send, daemon=True) for _ in range(3)]
        for thread in threads:
            thread.start()
        begin.wait(30)
        out = [pending.message for pending in delivery.mark_returned()]
        for thread in threads:
            thread.join(30)
        assert {message.text for message in out} == {message.text for message in accepted}  # `send` copies the message


# -- the session of a transacted trigger --------------------------------------------------------------------------


def assert_session_unusable(call: Callable[[], object]) -> None:
    with pytest.raises(IllegalStateError, match="valid only until the handler returns"):
        call()


@pytest.mark.rule("TR-62")
def test_session_is_unusable_after_handler_returns() -> None:
    kept: list[tuple[Session, Delivery, MessageProducer, MessageConsumer]] = []
    worker = Worker()

    @worker.trigger(Q, transacted=True)
    def book(body: str, session: Session, delivery: Delivery) -> None:
        assert delivery.session is session
        producer, consumer = session.create_producer(OUT), session.create_consumer("queue:///notes")
        producer.send(body)
        kept.append((session, delivery, producer, consumer))

    with TestBroker(worker) as broker:
        for body in "ab":
            broker.send(Q, body)
            wait_until(lambda body=body: sent(broker) == list("ab"[: "ab".index(body) + 1]))
            wait_until(lambda body=body: worker.triggers[Q].counters["completed"] == "ab".index(body) + 1)
            for session, delivery, producer, consumer in kept:
                assert_session_unusable(lambda: producer.send("stray"))  # noqa: B023  # the lambdas are called within this iteration
                assert_session_unusable(lambda: producer.send_many(["stray"]))  # noqa: B023
                assert_session_unusable(lambda: session.create_producer(OUT))  # noqa: B023
                assert_session_unusable(lambda: session.create_consumer(OUT))  # noqa: B023
                assert_session_unusable(session.rollback)
                assert_session_unusable(lambda: consumer.receive(0))  # noqa: B023
                with pytest.raises(IllegalStateError, match="has returned"):
                    _ = delivery.session
        assert sent(broker) == ["a", "b"]
    assert len({id(session) for session, *_ in kept}) == 1


@pytest.mark.rule("TR-62")
def test_thread_outliving_handler_cannot_join_next_transaction() -> None:
    kept: list[Session] = []
    errors: list[Exception] = []
    worker = Worker()

    @worker.trigger(Q, transacted=True)
    def book(body: str, session: Session) -> None:
        kept.append(session)
        if body == "b":
            stray = threading.Thread(target=send_stray, daemon=True)
            stray.start()
            stray.join(30)
            session.create_producer(OUT).send(body)

    def send_stray() -> None:
        try:
            kept[0].create_producer(OUT).send("stray")
        except IllegalStateError as error:
            errors.append(error)

    with TestBroker(worker) as broker:
        for body in "ab":
            broker.send(Q, body)
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 2)
        assert sent(broker) == ["b"]
    assert ["valid only until the handler returns" in str(error) for error in errors] == [True]


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize("batch", [1, 2])
def test_threads_of_an_async_handler_can_use_the_session_but_a_task_that_outlives_it_cannot(batch: int) -> None:
    errors: list[Exception] = []
    tasks: list[asyncio.Task[None]] = []
    second = asyncio.Event()
    worker = Worker()

    async def send_stray(session: Session) -> None:
        await second.wait()
        try:
            await asyncio.to_thread(session.create_producer(OUT).send, "stray")
        except IllegalStateError as error:
            errors.append(error)

    async def work(body: str, session: Session) -> None:
        if body == "a":
            tasks.append(asyncio.create_task(send_stray(session)))
            return
        second.set()
        await tasks[0]
        await asyncio.to_thread(session.create_producer(OUT).send, body)
        await asyncio.get_running_loop().run_in_executor(None, session.create_producer(OUT).send, body)
        await asyncio.create_task(asyncio.to_thread(session.create_producer(OUT).send, body))

    async def book(body: str, session: Session) -> None:
        await work(body, session)

    async def book_all(bodies: list[str], session: Session) -> None:
        for body in bodies:
            await work(body, session)

    worker.trigger(Q, transacted=True, batch=batch)(book if batch == 1 else book_all)
    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        broker.send(Q, "b")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 2)
        assert sent(broker) == ["b", "b", "b"]
    assert ["valid only until the handler returns" in str(error) for error in errors] == [True]


@pytest.mark.rule("TR-46")
def test_session_call_in_progress_is_rolled_back_when_handler_raises() -> None:
    """A thread started by an async handler is still using the session when the handler raises. The rollback waits for that thread
    and undoes its send.
    """
    in_session, ended = threading.Event(), threading.Event()
    threads: list[threading.Thread] = []
    attempts: list[str] = []
    worker = Worker(history="memory:")

    @worker.trigger(Q, transacted=True, on_error="redeliver")
    async def book(body: str, session: Session) -> None:
        attempts.append(body)
        if len(attempts) > 1:
            return
        sender = SenderCache(session._core.transport_session, session._core.resources.clock)

        def send_late() -> None:
            in_session.set()
            wait_until(lambda: session._core.guard.owner == NO_THREAD)
            sender.send(parse_destination(OUT), [PlainContent(kind=MessageKind.TEXT, body="late", message_id="ID:1")])
            ended.set()

        threads.append(threading.Thread(target=session._core.guard.run, args=(send_late,), daemon=True))
        threads[0].start()
        in_session.wait(30)
        raise ValueError("no")

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        assert ended.is_set()
        assert sent(broker) == []
