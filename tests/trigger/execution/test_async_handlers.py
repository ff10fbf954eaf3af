"""Tests `async def` handlers and resolvers: their thread, the concurrency limit, and cancellation at shutdown."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker, connect
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, State, open_history
from jmsclient.options import TriggerOptions
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.execution.batch import WorkBatch
from jmsclient.trigger.execution.tasks import HandlerLoop
from jmsclient.trigger.state.call_record import CallRecord
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"


@pytest.fixture
def history() -> DocumentHistory:
    return open_history("memory:")


def message(text: str, uuid: str) -> Message:
    return Message(text, properties={"uuid": uuid})


def state(history: DocumentHistory, uuid: str) -> State | None:
    entry = history.lookup(Q, uuid, source="uuid")
    return entry.state if entry else None


def test_async_handlers_run_on_one_thread_within_the_concurrency_limit(backend: ScriptedBackend, history: DocumentHistory) -> None:
    before = set(threading.enumerate())
    threads: set[str] = set()
    running = max_running = 0
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=3)
    async def book(body: str) -> None:
        nonlocal running, max_running
        threads.add(threading.current_thread().name)
        running += 1
        max_running = max(max_running, running)
        while max_running < 3:
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.02)
        running -= 1

    with worker:
        backend.deliver(Q, [message(str(number), str(number)) for number in range(9)])
        wait_until(lambda: len(backend.settlements) == 9)
        names = {thread.name for thread in set(threading.enumerate()) - before}
        assert not any("handler" in name for name in names)
    assert threads == {"jmsclient-default-loop"}
    assert max_running == 3
    assert verbs(backend) == [Verb.ACCEPT] * 9
    assert state(history, "8") is State.COMPLETED
    assert not any(thread.name == "jmsclient-default-loop" for thread in set(threading.enumerate()) - before)


@pytest.mark.rule("TR-62")
def test_serial_async_trigger_runs_messages_in_order(backend: ScriptedBackend) -> None:
    log: list[str] = []
    worker = Worker(backend.url)

    @worker.trigger(Q)
    async def book(body: str) -> None:
        log.append(f"begin {body}")
        await asyncio.sleep(0)
        log.append(f"end {body}")

    with worker:
        backend.deliver(Q, ["1", "2", "3"])
        wait_until(lambda: len(backend.settlements) == 3)
    assert log == [f"{step} {number}" for number in (1, 2, 3) for step in ("begin", "end")]


@pytest.mark.rule("TR-45")
def test_async_handler_errors_are_retried_or_reported(backend: ScriptedBackend, history: DocumentHistory) -> None:
    attempts: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=0.01, factor=1), on_error="acknowledge")
    async def book(body: str, delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        await asyncio.sleep(0)
        delivery.send("queue:///invoices", body)
        if body == "bad":
            raise asyncio.CancelledError  # raised by the handler and not by the worker, so it is an ordinary error
        if delivery.attempt == 1:
            raise TransientError("busy")

    with worker:
        backend.deliver(Q, [message("good", "1"), message("bad", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
        assert worker.triggers[Q].pipeline.counters.failed == 1
    assert attempts == [1, 2, 1]
    assert [content.body() for content in backend.waiting("queue:///invoices")] == ["good"]


def test_invalid_body_fails_the_message_without_calling_the_async_handler(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q)
    async def book(body: dict[str, Any]) -> None:
        raise AssertionError("not called")

    with worker:
        backend.deliver(Q, "no json")
        wait_until(lambda: len(backend.settlements) == 1)
    assert backend.settlements[0].outcome.properties["JMS_jmsclient_error_type"] == "MessageFormatError"


@pytest.mark.rule("TR-55")
@pytest.mark.parametrize("handler_is_async", [True, False])
@pytest.mark.parametrize("resolver_is_async", [True, False])
def test_sync_and_async_resolvers_and_handlers_can_be_combined(
    backend: ScriptedBackend, history: DocumentHistory, handler_is_async: bool, resolver_is_async: bool
) -> None:
    history.claim(Q, "1", source="uuid", lease=0.0)
    ran: list[str] = []

    def resolve(request: Any) -> Status:
        return Status.NEW

    async def resolve_async(request: Any) -> Status:
        await asyncio.sleep(0)
        return Status.NEW

    def book(body: str) -> None:
        ran.append(body)

    async def book_async(body: str) -> None:
        ran.append(body)

    worker = Worker(backend.url, history=history)
    handler: Callable[..., Any] = book_async if handler_is_async else book
    worker.trigger(Q, resolver=resolve_async if resolver_is_async else resolve)(handler)
    with worker:
        backend.deliver(Q, [message("abandoned", "1"), message("new", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
        assert worker.triggers[Q].pipeline.counters.resolver_new == 1
    assert sorted(ran) == ["abandoned", "new"]


@pytest.mark.rule("TR-56")
def test_async_resolver_timeout_cancels_resolver_and_leaves_message_in_doubt(
    backend: ScriptedBackend, history: DocumentHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.trigger.execution.executor.CLEANUP_TIMEOUT", 0.05)
    history.claim(Q, "1", source="uuid", lease=0.0)
    ended = threading.Event()
    ran: list[str] = []

    async def resolve(request: Any) -> Status:
        try:
            await asyncio.sleep(60)
        finally:
            ended.set()
        return Status.NEW

    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, resolver=resolve, in_doubt="acknowledge", options=TriggerOptions(resolver_timeout=0.05))
    async def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: len(backend.settlements) == 1)
        assert worker.triggers[Q].pipeline.counters.in_doubt == 1
        assert ended.wait(30)
        backend.deliver(Q, message("b", "2"))  # the timed-out resolver does not delay later messages
        wait_until(lambda: ran == ["b"])


def test_stop_lets_an_async_handler_finish_within_the_grace_period(
    backend: ScriptedBackend, history: DocumentHistory, call_when: Callable[..., None]
) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    async def book(body: str) -> None:
        started.set()
        while not proceed.is_set():
            await asyncio.sleep(0.01)

    worker.start()
    backend.deliver(Q, [message("a", "1"), message("b", "2")])
    assert started.wait(30)
    pipeline = worker.triggers[Q].pipeline
    call_when(lambda: pipeline._stop.requested, proceed.set)
    report = worker.stop(30.0)
    assert report.clean
    assert (report.triggers[0].finished, len(backend.waiting(Q))) == (1, 1)
    assert state(history, "1") is State.COMPLETED


def test_handler_exceeding_grace_period_is_cancelled_and_not_acknowledged(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "jmsclient.trigger.pipeline.shutdown.CLEANUP_TIMEOUT", 20.0
    )  # the handlers need this time only on a busy machine
    cleaned_up: list[str] = []
    started = threading.Barrier(2)
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2)
    async def book(body: str) -> None:
        if body == "b":
            await asyncio.to_thread(started.wait, 10)
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            if body == "a":
                raise
        finally:
            cleaned_up.append(body)

    worker.start()
    backend.deliver(Q, [message("a", "1"), message("b", "2")])
    started.wait(30)
    started_at = time.monotonic()
    report = worker.stop(0.05)
    assert time.monotonic() - started_at < 30.0  # the handlers would take a minute
    assert sorted(cleaned_up) == ["a", "b"]
    # Handler "b" caught the cancellation and returned.
    assert (report.triggers[0].unfinished, report.triggers[0].finished) == (1, 1)
    assert sorted(verbs(backend), key=str) == [Verb.ACCEPT, Verb.RETRY]
    assert state(history, "1") is State.PROCESSING
    assert state(history, "2") is State.COMPLETED
    assert [event.fields["id"] for event in events if event.name == "cancelled"] == ["1"]


@pytest.mark.slow
@pytest.mark.leaves_running("the handler never ends")
def test_handler_ignoring_cancellation_does_not_block_stop(backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.trigger.pipeline.shutdown.CLEANUP_TIMEOUT", 0.1)
    started, may_finish = threading.Event(), threading.Event()
    worker = Worker(backend.url)

    @worker.trigger(Q)
    async def book(body: str) -> None:
        started.set()
        while not may_finish.is_set():
            try:
                await asyncio.sleep(0.01)
            except asyncio.CancelledError:
                continue

    worker.start()
    backend.deliver(Q, "a")
    assert started.wait(30)
    report = worker.stop(0.05)
    may_finish.set()
    assert report.triggers[0].unfinished == 1
    assert [content.body() for content in backend.waiting(Q)] == ["a"]
    wait_until(lambda: not any(thread.name == "jmsclient-default-loop" for thread in threading.enumerate()))


def test_event_loop_closes_cleanly_if_it_is_stopped_just_as_the_last_handler_ends() -> None:
    done: list[Any] = []
    loops: list[asyncio.AbstractEventLoop] = []
    item = WorkBatch([], CallRecord())

    async def execute(item: Any) -> None:
        loops.append(asyncio.get_running_loop())
        loops[0].stop()  # the loop stops before it runs the finished task's callbacks

    loop = HandlerLoop("test", 1, SimpleNamespace(execute_async=execute), done.append)
    loop.begin()
    loop.start([item])
    loop._loop.thread.join(20)
    assert not loop._loop.thread.is_alive()
    assert done == [item]
    assert loops[0].is_closed()
    loop.stop(20)


@pytest.mark.rule("TR-37")
def test_cancelled_handler_is_reported_finished_only_after_rollback() -> None:
    steps: list[str] = []
    iterated = threading.Event()

    def roll_back(running: asyncio.AbstractEventLoop) -> None:
        loop.cancel()
        for _ in range(5):  # run enough loop iterations for a cancelled task to end
            iterated.clear()
            running.call_soon_threadsafe(iterated.set)
            iterated.wait(30)
        steps.append("rolled back")

    async def execute(item: Any) -> None:
        await loop.off_loop(roll_back, asyncio.get_running_loop(), uninterruptible=True)

    loop = HandlerLoop("test", 1, SimpleNamespace(execute_async=execute), lambda _: steps.append("handed back"))
    loop.begin()
    loop.start([WorkBatch([], CallRecord())])
    wait_until(lambda: len(steps) == 2)
    loop.stop(20)
    assert steps == ["rolled back", "handed back"]


def test_finished_tasks_are_replaced_in_groups_only_if_iterations_are_much_shorter_than_calls() -> None:
    done: list[Any] = []
    loop = HandlerLoop("test", 64, SimpleNamespace(execute_async=lambda _: asyncio.sleep(0.01)), done.append)
    assert loop.group_limit(0.0) is None
    loop.begin()
    loop.start([WorkBatch([], CallRecord())])
    wait_until(lambda: done)
    loop.stop(20)
    assert loop.group_limit(0.001) == 16
    assert loop.group_limit(60.0) is None


def test_tasks_that_end_together_all_complete_without_a_further_wakeup(history: DocumentHistory) -> None:
    together = asyncio.Barrier(32)
    worker = Worker("embedded:ending-together", history=history)

    @worker.trigger(Q, concurrency=32)
    async def handle(body: str) -> None:
        await asyncio.sleep(0.05)
        await together.wait()

    with connect("embedded:ending-together") as connection, worker:
        for number in range(64):
            connection.send(Q, message("x", str(number)))
        wait_until(lambda: all(state(history, str(number)) is State.COMPLETED for number in range(64)))
        assert worker.triggers[Q].pipeline.counters.new == 64


def test_async_callable_object_is_accepted_and_generator_is_rejected(backend: ScriptedBackend) -> None:
    ran: list[str] = []

    class Handler:
        async def __call__(self, body: str) -> None:
            ran.append(body)

    def generator(body: str) -> Any:
        yield body

    async def async_generator(body: str) -> AsyncIterator[str]:
        yield body

    worker = Worker(backend.url)
    worker.trigger(Q)(Handler())
    for wrong in (generator, async_generator):
        with pytest.raises(ConfigurationError, match="generator"):
            worker.trigger("queue:///other")(wrong)
    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: ran == ["a"])
