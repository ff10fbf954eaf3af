"""A worker's async handlers share one event loop."""

import asyncio
import functools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from uuid import uuid4

import pytest

from jmsclient import ConfigurationError, Message, Middleware, Session, Status, TriggerOptions, Worker, aio, connect
from jmsclient.trigger.execution.long_runs import thread_line
from jmsclient.worker import loops
from tests.support.fork_server import run_python
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-72")
OWN_LOOP = TriggerOptions(own_loop=True)


def recorder(seen, key):
    async def record() -> None:
        seen.setdefault(key, set()).add(asyncio.get_running_loop())

    return record


def warnings_in(events):
    return [event for event in events if event.name == "loop_blocked"]


def test_all_async_code_of_a_worker_runs_on_one_loop_which_closes_with_it(backend):
    worker, seen = Worker(backend.url), {}

    class Layer(Middleware):
        @asynccontextmanager
        async def around_handler(self, call):
            await recorder(seen, "middleware")()
            yield

    async def resolve(request):
        await recorder(seen, "resolver")()
        return Status.NEW

    async def book_all(bodies: list[str]):
        await recorder(seen, "batch")()

    async def book(session: aio.Session):
        await recorder(seen, "transacted")()

    wrapped = recorder(seen, "decorated")
    worker.trigger("a", middleware=[Layer()])(recorder(seen, "handler"))
    worker.trigger("b", resolver=resolve)(lambda: None)
    worker.trigger("c", batch=2)(book_all)
    worker.trigger("d", transacted=True, concurrency=2)(book)
    worker.trigger("e")(functools.wraps(wrapped)(lambda: wrapped()))
    worker.join(["f", "g"], "or", "order")(recorder(seen, "join"))
    with worker:
        for queue in "abcdefg":
            backend.deliver(f"queue:///{queue}", "x", delivery_count=2 if queue == "b" else 1)
        wait_until(lambda: len(seen) == 7 and len(backend.settlements) == 7)
    (loop,) = set.union(*seen.values())
    wait_until(loop.is_closed)


@pytest.mark.parametrize("hosted", [False, True])
def test_own_loop_serves_all_lanes_of_one_trigger_and_no_other(jms, hosted):
    worker, seen = Worker(), {}
    worker.trigger("shared")(recorder(seen, "shared"))
    worker.trigger("a", options=OWN_LOOP)(recorder(seen, "a"))
    worker.join(["b", "c"], "or", "order", options=OWN_LOOP)(recorder(seen, "join"))

    def send():
        for queue in ("shared", "a", "b", "c"):
            jms.send(queue, "x")
        jms.settled()

    async def application():
        async with worker:
            await asyncio.to_thread(send)

    jms.isolate(worker)
    if hosted:
        asyncio.run(application())
    else:
        with worker:
            send()
    assert [len(found) for found in seen.values()] == [1, 1, 1]
    assert len(set.union(*seen.values())) == 3
    wait_until(lambda: all(loop.is_closed() for loop in set.union(*seen.values())))


def test_own_loop_must_be_a_boolean():
    with pytest.raises(ConfigurationError, match="own_loop='yes'"):
        TriggerOptions(own_loop="yes")


def test_handlers_with_a_blocking_session_block_neither_each_other_nor_the_shared_loop(jms):
    worker, together = Worker(), threading.Barrier(3, timeout=TIMEOUT)

    @worker.trigger("blocking", transacted=True, concurrency=2, prefetch=1)
    async def book(session: Session):
        together.wait()

    @worker.trigger("other")
    async def other():
        await asyncio.to_thread(together.wait)

    jms.run(worker)
    for queue in ("blocking", "blocking", "other"):
        jms.send(queue, "x")
    assert jms.dead_letters == []


def test_disabling_a_trigger_leaves_the_loop_and_the_other_handlers_running(backend):
    worker, seen, proceed = Worker(backend.url), {}, asyncio.Event()
    worker.trigger("a", name="a")(recorder(seen, "a"))

    @worker.trigger("b")
    async def wait():
        await recorder(seen, "b")()
        await proceed.wait()

    with worker:
        backend.deliver("queue:///b", "x")
        wait_until(lambda: seen)
        worker.triggers["a"].disable()
        worker.triggers["a"].enable()
        backend.deliver("queue:///a", "x")
        wait_until(lambda: "a" in seen)
        (loop,) = seen["a"] | seen["b"]
        loop.call_soon_threadsafe(proceed.set)
        wait_until(lambda: worker.triggers["b"].counters["completed"] == 1)


def test_each_trigger_adds_threads_for_to_thread(jms, monkeypatch):
    monkeypatch.setattr(loops, "EXECUTOR_THREADS", 20)
    worker, together = Worker(), threading.Barrier(40, timeout=TIMEOUT)

    async def wait():
        await asyncio.gather(*(asyncio.to_thread(together.wait) for _ in range(20)))

    for queue in "ab":
        worker.trigger(queue)(wait)
    jms.run(worker)
    for queue in "ab":
        jms.send(queue, "x")
    assert jms.dead_letters == []


@pytest.mark.parametrize("case", ["shared loop", "own loop", "async lifespan", "transacted", "join"])
@pytest.mark.slow_except(2)
def test_every_concurrent_call_gets_a_thread_for_to_thread(case):
    calls = 34  # asyncio's own pool has at most 32 threads
    together, url = threading.Barrier(calls + 1, timeout=TIMEOUT), f"embedded:{uuid4().hex}"
    worker = Worker(url, history="memory:", lifespan=AsyncExitStack if case == "async lifespan" else None)

    async def wait():
        await asyncio.to_thread(together.wait)

    if case == "join":
        worker.join(["a", "b"], "or", activation="order", concurrency=calls // 2)(wait)
    else:
        options = TriggerOptions(own_loop=case == "own loop")
        worker.trigger("a", concurrency=calls, transacted=case == "transacted", options=options)(wait)
    with connect(url) as connection, worker:
        for number in range(calls):
            connection.send("b" if case == "join" and number % 2 else "a", "x", properties={"order": str(number)})
        wait_until(lambda: together.n_waiting == calls)
        assert together.wait() == calls


@pytest.mark.parametrize("owner", ["lifespan", "application"])
def test_users_default_executor_is_kept(backend, owner):
    threads = []

    def set_pool():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2, "users"))

    @asynccontextmanager
    async def lifespan():
        if owner == "lifespan":
            set_pool()
        yield

    worker = Worker(backend.url, lifespan=lifespan)

    @worker.trigger("a", concurrency=50)
    async def book():
        threads.append((await asyncio.to_thread(threading.current_thread)).name)

    def run_one():
        backend.deliver("queue:///a", "x")
        wait_until(lambda: threads)

    async def application():
        set_pool()
        async with worker:
            await asyncio.to_thread(run_one)

    if owner == "application":
        asyncio.run(application())
    else:
        with worker:
            run_one()
    assert threads[0].startswith("users")


def test_tasks_that_outlive_their_handler_are_cancelled_at_the_stop(jms):
    worker, tasks = Worker(), []

    @worker.trigger("a")
    async def book():
        tasks.append(asyncio.create_task(asyncio.Event().wait()))

    jms.run(worker)
    jms.send("a", "x")
    jms.settled()
    worker.stop()
    wait_until(tasks[0].cancelled)


@pytest.mark.parametrize("lifespan", [False, True])
@pytest.mark.parametrize("in_subtask", [False, True])
def test_warning_names_the_handler_that_blocks_the_loop(backend, events, monkeypatch, in_subtask, lifespan):
    monkeypatch.setattr(loops, "PING_INTERVAL", 0.01)

    @asynccontextmanager
    async def resources(worker):
        yield

    worker, proceed = Worker(backend.url, lifespan=resources if lifespan else None), threading.Event()
    worker.trigger("idle")(recorder({}, "idle"))

    async def fetch():
        proceed.wait(TIMEOUT)

    @worker.trigger("orders", name="orders")
    async def book():
        await (asyncio.create_task(fetch()) if in_subtask else fetch())

    def found():
        return [event for event in warnings_in(events) if event.fields["line"].startswith("fetch() at test_shared_loop.py:")]

    monkeypatch.setattr(loops, "WARNING_INTERVAL", 0.0)  # on a busy machine, an earlier line may be reported first
    with worker:
        backend.deliver("queue:///orders", "x")
        wait_until(found)
        proceed.set()
    warning = found()[0]
    assert "trigger 'orders' (handler book)" in warning.text
    assert "own_loop=True" in warning.text
    assert "idle" not in warning.text
    assert warning.fields["trigger"] == ("" if in_subtask else "orders")


def test_task_of_a_library_is_named_instead_of_the_script_that_runs_the_loop():
    library, proceed = AsyncExitStack(), threading.Event()
    library.callback(proceed.wait, TIMEOUT)
    script = threading.Thread(target=lambda: asyncio.run(library.aclose()))
    script.start()
    try:
        wait_until(lambda: thread_line(script.ident).startswith("aclose() at contextlib.py:"))
    finally:
        proceed.set()
        script.join()


def test_blocked_loop_is_reported_once_and_does_not_delay_the_stop(backend, events, monkeypatch):
    monkeypatch.setattr(loops, "PING_INTERVAL", 0.01)
    monkeypatch.setattr(loops, "CLEANUP_TIMEOUT", 0.05)
    monkeypatch.setattr("jmsclient.trigger.pipeline.shutdown.CLEANUP_TIMEOUT", 0.1)
    worker, proceed, seen = Worker(backend.url), threading.Event(), {}
    worker.trigger("b")(recorder(seen, "b"))

    @worker.trigger("a")
    async def block():
        await recorder(seen, "a")()
        proceed.wait(2 * TIMEOUT)

    worker.start()
    backend.deliver("queue:///a", Message("x"))
    wait_until(lambda: seen and warnings_in(events))
    backend.deliver("queue:///b", Message("x"))
    wait_until(lambda: worker.triggers["b"].calls)
    report = worker.stop(0.0)
    (loop,) = seen["a"]
    assert loop.is_running()
    proceed.set()
    wait_until(loop.is_closed)
    assert [trigger.unfinished for trigger in report.triggers] == [1, 1]
    assert "b" not in seen  # another worker may have its message by now
    assert len(warnings_in(events)) == 1


BLOCKED_DURING_A_COMMIT = """
import asyncio, threading
from jmsclient import Worker, aio, connect

worker, sending, blocked = Worker("embedded:"), asyncio.Event(), threading.Event()

@worker.trigger("block", name="block")
async def block():
    await sending.wait()
    blocked.set()
    threading.Event().wait()

@worker.trigger("send", transacted=True)
async def send(session: aio.Session):
    producer = await session.create_producer("out")
    producer.send("x")
    sending.set()

with connect("embedded:") as connection:
    worker.start()
    connection.send("block", "x")
    while not worker.triggers["block"].calls:
        blocked.wait(0.01)
    connection.send("send", "x")
    blocked.wait()
    print(worker.stop(0.0).clean)
"""


@pytest.mark.slow
def test_process_exits_although_a_commit_waits_for_the_blocked_loop():
    result = run_python("-c", BLOCKED_DURING_A_COMMIT)
    assert (result.returncode, result.stdout) == (0, "False\n"), result.stderr
