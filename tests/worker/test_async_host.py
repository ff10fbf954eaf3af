"""Tests `async with worker`, which runs async handlers on the application's loop, on asyncio and uvloop (TR-72, TR-73)."""

from __future__ import annotations

import asyncio
import functools
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest
import uvloop

from jmsclient import Delivery, Session, Status, Worker
from jmsclient.errors import ConfigurationError, ConnectionLostError, IllegalStateError
from jmsclient.events import Event
from jmsclient.testing import Jms, ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import named, verbs
from tests.support.waiting import async_wait_until, wait_until
from tests.support.worker import BlockedConnect, create_worker, open_resources

Q, OUT = "queue:///orders", "queue:///invoices"
RECONNECT = "?reconnect=yes&initial_reconnect_delay=0.01&max_reconnect_delay=0.05&max_reconnect_attempts=100000"
TENANT: ContextVar[str] = ContextVar("tenant")
LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
NEW_LOOP: ContextVar[Any] = ContextVar("new_loop")


@pytest.fixture(params=LOOPS, autouse=True)
def kind_of_loop(request: pytest.FixtureRequest) -> None:
    NEW_LOOP.set(LOOPS[request.param])


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as scripted:
        yield scripted


def run_on_new_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an async test on a new event loop, and assert that the loop's exception handler was never called."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        errors: list[object] = []
        with asyncio.Runner(loop_factory=NEW_LOOP.get()) as runner:
            runner.get_loop().set_exception_handler(lambda _, error: errors.append(error))
            runner.run(asyncio.wait_for(test(**fixtures), 60))
        assert errors == []

    return run


def cancel_handlers() -> None:
    for task in asyncio.all_tasks():
        if task.get_name().startswith("jmsclient-"):
            task.cancel()


@pytest.mark.rule("TR-72")
@pytest.mark.parametrize("transacted", [False, True])
@run_on_new_loop
async def test_handlers_share_application_locks_and_copy_its_context(jms: Jms, transacted: bool) -> None:
    worker, lock = Worker(), asyncio.Lock()
    tenants: list[str] = []
    threads: list[threading.Thread] = []

    @worker.trigger(Q, concurrency=2, transacted=transacted)
    async def book(body: str, delivery: Delivery) -> None:
        tenants.append(TENANT.get())
        TENANT.set(body)
        async with lock:
            delivery.send(OUT, body)

    worker.trigger(OUT)(lambda: threads.append(threading.current_thread()))
    jms.isolate(worker)
    TENANT.set("ours")
    async with worker:
        async with lock:
            for body in "abcd":
                jms.send(Q, body)
            await async_wait_until(lambda: tenants)
            with pytest.raises(IllegalStateError, match="to_thread"):
                jms.settled()
        await asyncio.to_thread(jms.settled)
    assert tenants == ["ours"] * 4
    assert len(threads) == 4
    assert threading.current_thread() not in threads


@pytest.mark.rule("TR-72")
@run_on_new_loop
async def test_batches_and_resolvers_use_application_loop_after_reenabling(backend: ScriptedBackend) -> None:
    worker, loops = Worker(backend.url), []

    async def resolve(request: Any) -> Status:
        loops.append(asyncio.get_running_loop())
        return Status.NEW

    @worker.trigger(Q, batch=5, resolver=resolve)
    async def book(bodies: list[str]) -> None:
        loops.append(asyncio.get_running_loop())

    async with worker:
        await asyncio.to_thread(worker.triggers[Q].disable)
        await asyncio.to_thread(worker.triggers[Q].enable)
        backend.deliver(Q, "a", delivery_count=2)
        await async_wait_until(lambda: backend.settlements)
    assert loops == [asyncio.get_running_loop()] * 2


@pytest.mark.rule("TR-62")
@run_on_new_loop
async def test_concurrent_transactions_on_one_loop_are_isolated(jms: Jms) -> None:
    worker, both = Worker(history="memory:"), asyncio.Barrier(2)

    @worker.trigger(Q, concurrency=2, prefetch=1, transacted=True)
    async def book(body: str, session: Session, delivery: Delivery) -> None:
        session.create_producer(OUT).send(body)
        delivery.send(OUT, body)
        await both.wait()
        if body == "bad":
            raise ValueError(body)

    jms.isolate(worker)
    async with worker:
        jms.send(Q, "good")
        jms.send(Q, "bad")
        await asyncio.to_thread(jms.settled)
    assert [message.body for message in jms.messages(OUT)] == ["good", "good"]
    assert [letter.body for letter in jms.dead_letters] == ["bad"]


@pytest.mark.rule("TR-72")
@run_on_new_loop
async def test_application_starts_and_stops_while_the_broker_is_down(backend: ScriptedBackend, events: list[Event]) -> None:
    worker = create_worker(backend.url + RECONNECT)
    backend.refuse_connect(ConnectionLostError("away"))
    backend.deliver(Q, "a")
    async with worker:
        assert (worker.running, worker.triggers, len(named(events, "waiting"))) == (True, {}, 1)
        with pytest.raises(IllegalStateError, match="is already running"):
            worker.run()
        assert worker.running
    assert not worker.running
    async with worker:
        backend.refuse_connect(None)
        await async_wait_until(lambda: backend.settlements)


@pytest.mark.rule("TR-72")
@run_on_new_loop
async def test_unresponsive_broker_does_not_block_application_start(
    backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.worker.connector.SLOW_CONNECT_THRESHOLD", 0.01)
    blocked = BlockedConnect(backend, monkeypatch)
    backend.deliver(Q, "a")
    async with create_worker(backend.url):
        blocked.unblock.set()
        await async_wait_until(lambda: backend.settlements)


@pytest.mark.parametrize("at_once", [True, False])
@run_on_new_loop
async def test_cancelled_start_leaves_nothing_open(
    backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch, at_once: bool
) -> None:
    monkeypatch.setattr("jmsclient.worker.connector.SLOW_CONNECT_THRESHOLD", 600)
    blocked, worker = BlockedConnect(backend, monkeypatch), create_worker(backend.url)
    entering = asyncio.create_task(worker.__aenter__())
    await (asyncio.sleep(0) if at_once else async_wait_until(blocked.reached.is_set))
    entering.cancel()
    with pytest.raises(asyncio.CancelledError):
        await entering
    assert (worker.running, open_resources(worker)) == (False, [])
    blocked.unblock.set()


@pytest.mark.rule("TR-72")
@run_on_new_loop
async def test_permanent_connect_error_raises_on_entry_or_exit(
    backend: ScriptedBackend, events: list[Event], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.worker.connector.SLOW_CONNECT_THRESHOLD", 600)
    worker = create_worker(backend.url + RECONNECT)
    backend.refuse_connect(ConfigurationError("wrong password"))
    with pytest.raises(ConfigurationError, match="wrong password"):
        await worker.__aenter__()
    backend.refuse_connect(ConnectionLostError("away"))
    await worker.__aenter__()
    backend.refuse_connect(ConfigurationError("wrong password"))
    await async_wait_until(lambda: named(events, "ended"))
    assert not worker.running
    with pytest.raises(ConfigurationError, match="wrong password"):
        await worker.__aexit__(None, None, None)


@pytest.mark.rule("TR-72")
@run_on_new_loop
async def test_wait_stopped_returns_on_request_and_raises_on_connection_loss(backend: ScriptedBackend) -> None:
    worker = create_worker(backend.url)
    async with worker:
        with pytest.raises(IllegalStateError, match="would block"):
            worker.stop()
        with pytest.raises(IllegalStateError, match="is already running"):
            await worker.__aenter__()
        worker.request_stop()
        await worker.wait_stopped()
    async with worker:
        backend.lose_link()
        with pytest.raises(ConnectionLostError):
            await worker.wait_stopped()
    with pytest.raises(IllegalStateError, match="inside"):
        await worker.wait_stopped()


@pytest.mark.parametrize(("then", "verb"), [("finishes", Verb.ACCEPT), ("grace ends", Verb.RETRY), ("cancelled again", Verb.RETRY)])
@run_on_new_loop
async def test_cancelled_application_gives_its_handlers_the_grace_period(
    backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch, then: str, verb: Verb
) -> None:
    monkeypatch.setattr(
        "jmsclient.trigger.pipeline.shutdown.CLEANUP_TIMEOUT", 30.0
    )  # the handlers need this time only on a busy machine
    worker = Worker(backend.url, grace=0.01 if then == "grace ends" else 600)
    begun, unblock = asyncio.Event(), asyncio.Event()

    @worker.trigger(Q)
    async def book() -> None:
        begun.set()
        await unblock.wait()

    async def application() -> None:
        async with worker:
            backend.deliver(Q, "a")
            await worker.wait_stopped()

    running, bystander = asyncio.create_task(application()), asyncio.create_task(asyncio.sleep(600))
    await begun.wait()
    running.cancel()
    await async_wait_until(lambda: worker.stopping)
    if then == "finishes":
        unblock.set()
    elif then == "cancelled again":
        running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert (verbs(backend), open_resources(worker), bystander.done()) == ([verb], [], False)


@pytest.mark.rule("TR-73")
@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.parametrize("begun", [True, False], ids=["while it waits", "before its first step"])
@run_on_new_loop
@pytest.mark.slow_except(2)
async def test_cancelled_handlers_message_is_in_doubt_not_dead_lettered(jms: Jms, transacted: bool, begun: bool) -> None:
    worker, loop = Worker(history="sqlite:unused.db"), asyncio.get_running_loop()

    @worker.trigger(Q, transacted=transacted)
    async def book(body: str, delivery: Delivery) -> None:
        delivery.send(OUT, body)
        if body == "cancelled":
            cancel_handlers()
            await asyncio.sleep(600)

    def cancelled_task(_: Any, coroutine: Any, **settings: Any) -> asyncio.Task[None]:
        loop.set_task_factory(None)
        task = asyncio.Task(coroutine)
        task.cancel()
        return task

    jms.isolate(worker)
    async with worker:
        loop.set_task_factory(None if begun else cancelled_task)
        jms.send(Q, "cancelled")
        jms.send(Q, "next")
        await asyncio.to_thread(jms.settled)
    assert [entry.body for entry in jms.in_doubt] == ["cancelled"]
    assert ([message.body for message in jms.messages(OUT)], jms.dead_letters) == (["next"], [])


@pytest.mark.rule("TR-73")
@run_on_new_loop
async def test_cancelling_task_after_handler_returns_still_acknowledges_message(backend: ScriptedBackend) -> None:
    worker, returned = Worker(backend.url), []

    @worker.trigger(Q, concurrency=2)
    async def book(delivery: Delivery) -> None:
        delivery.send(OUT, "invoice")
        returned.append(delivery)

    async with worker:
        backend.hold_confirmations()
        backend.deliver(Q, ["its send is under way", "its send waits behind that"])
        await async_wait_until(lambda: backend.sent and len(returned) == 2)
        cancel_handlers()
        await asyncio.sleep(0)
        backend.release_confirmations()
    assert (verbs(backend), backend.sent) == ([Verb.ACCEPT] * 2, 2)


@pytest.mark.rule("TR-73")
def test_ctrl_c_in_handler_stops_application_and_requeues_message(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q)
    async def book() -> None:
        raise KeyboardInterrupt

    async def application() -> None:
        async with worker:
            backend.deliver(Q, "a")
            await worker.wait_stopped()

    with pytest.raises(KeyboardInterrupt), asyncio.Runner(loop_factory=NEW_LOOP.get()) as runner:
        runner.run(application())
    assert (verbs(backend)[0], worker.running) == (Verb.RETRY, False)


def test_worker_stops_and_requeues_when_its_loop_is_closed(backend: ScriptedBackend, events: list[Event]) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q)
    async def book() -> None:
        raise AssertionError("not called")

    with asyncio.Runner(loop_factory=NEW_LOOP.get()) as runner:
        runner.run(worker.__aenter__())
    backend.deliver(Q, "a")
    wait_until(lambda: named(events, "ended"))
    assert "event loop is closed" in named(events, "ended")[0].text
    assert len(backend.waiting(Q)) == 1
