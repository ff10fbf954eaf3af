"""Tests that calls outside the handler are listed while they hang, and when they fail the liveness check."""

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager

import pytest

from jmsclient import Middleware, Status, TriggerOptions, Worker
from jmsclient.clock import monotonic
from jmsclient.trigger.state.pool_usage import PoolUsage
from jmsclient.trigger.state.stuck_calls import OVERDUE_TIMEOUT
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"


class Server:
    """A server that does not answer until it recovers."""

    def __init__(self):
        self.recovered, self.calls = threading.Event(), []

    def ask(self, *_):
        self.calls.append(1)
        self.recovered.wait(TIMEOUT)
        return Status.DUPLICATE

    async def ask_async(self, *_):
        while not self.recovered.is_set():
            await asyncio.sleep(0.01)
        return Status.DUPLICATE


@pytest.fixture
def server():
    server = Server()
    yield server
    server.recovered.set()


def book(order: str): ...


async def book_async(order: str): ...


def functions(trigger):
    return [line.partition("(")[0] for _, _, line in trigger.long_runs(0)]


def later_problem(trigger):
    return trigger.stuck_handlers(monotonic() + OVERDUE_TIMEOUT + 1)


@pytest.mark.parametrize("place", ["before", "after"])
@pytest.mark.parametrize("is_async", [False, True])
def test_hung_middleware_is_listed(backend, server, place, is_async):
    class Audit(Middleware):
        @contextmanager
        def around_handler(self, call):
            place == "before" and server.ask()
            yield
            server.ask()

    class AsyncAudit(Middleware):
        @asynccontextmanager
        async def around_handler(self, call):
            place == "before" and await server.ask_async()
            yield
            await server.ask_async()

    worker = Worker(backend.url, middleware=[AsyncAudit() if is_async else Audit()])
    worker.trigger(Q)(book_async if is_async else book)
    backend.deliver(Q, "1")
    with worker:
        trigger = worker.triggers[Q]
        wait_until(lambda: functions(trigger) == ["ask_async" if is_async else "ask"])
        [(item, _)] = trigger.running_for(0)
        assert later_problem(trigger) is None
        server.recovered.set()
    assert not item.call.is_under_way


@pytest.mark.parametrize("resolver", ["ask", "ask_async"])
def test_hung_resolver_is_listed(backend, server, resolver):
    worker = Worker(backend.url, history=None)
    worker.trigger(Q, resolver=getattr(server, resolver))(book)
    backend.deliver(Q, "1", 2)
    with worker:
        trigger = worker.triggers[Q]
        wait_until(lambda: functions(trigger) == [resolver])
        server.recovered.set()
        wait_until(lambda: not functions(trigger))


@pytest.mark.rule("OP-1")
def test_liveness_fails_only_while_resolvers_hold_every_handler(backend, server):
    worker = Worker(backend.url, history=None)
    worker.trigger(Q, concurrency=2, resolver=server.ask, options=TriggerOptions(resolver_timeout=0.2))(book)
    with worker:
        trigger = worker.triggers[Q]
        for hung in (1, 2):
            assert later_problem(trigger) is None
            backend.deliver(Q, "1", 2)
            wait_until(lambda hung=hung: trigger.counters["in_doubt"] == hung)
        assert functions(trigger) == ["ask", "ask"]
        assert trigger.stuck_handlers(monotonic()) is None
        assert "every handler" in later_problem(trigger)
        server.recovered.set()
        wait_until(lambda: later_problem(trigger) is None)


@pytest.mark.rule("OP-1")
@pytest.mark.parametrize("case", ["default pool", "own pool", "resolver", "pool per call", "untimed job"])
@pytest.mark.slow_except(1)
def test_liveness_fails_only_while_timed_out_jobs_hold_a_whole_pool(backend, server, monkeypatch, case):
    monkeypatch.setattr("jmsclient.worker.loops.EXECUTOR_THREADS", 1)  # for each of two triggers
    monkeypatch.setattr("jmsclient.trigger.execution.executor.CLEANUP_TIMEOUT", 0.01)
    worker, pools = Worker(backend.url, history=None), [ThreadPoolExecutor(2) if case == "own pool" else None]

    async def ask(_: str):
        if case == "pool per call":
            pools.append(ThreadPoolExecutor(1))
        await asyncio.get_running_loop().run_in_executor(pools[-1], server.ask)

    worker.trigger("untimed")(ask)
    worker.trigger(Q, timeout=0.2, resolver=ask, options=TriggerOptions(resolver_timeout=0.2))(ask)
    with worker:
        trigger = worker.triggers[Q]
        for hung, queue in enumerate(["untimed" if case == "untimed job" else Q, Q], 1):
            wait_until(lambda: later_problem(trigger) is None, 10)
            backend.deliver(queue, "1", 2 if case == "resolver" else 1)
            wait_until(lambda hung=hung: len(server.calls) == hung and not trigger.calls)
        assert trigger.stuck_handlers(monotonic()) is None
        assert (later_problem(trigger) is None) == (case in ("pool per call", "untimed job"))
        server.recovered.set()
        wait_until(lambda: later_problem(trigger) is None)
    for pool in filter(None, pools):
        pool.shutdown()


@pytest.mark.slow
@pytest.mark.rule("OP-1")
@pytest.mark.parametrize("holder", ["resolver", "thread job"])
def test_two_minutes_begin_when_the_last_place_is_held(backend, server, monkeypatch, holder):
    monkeypatch.setattr("jmsclient.worker.loops.EXECUTOR_THREADS", 2)
    worker = Worker(backend.url, history=None)

    @worker.trigger(Q, concurrency=2, timeout=0.2, resolver=server.ask, options=TriggerOptions(resolver_timeout=0.2))
    async def ask(order: str):
        await asyncio.to_thread(server.ask)

    with worker:
        trigger = worker.triggers[Q]
        for hung in (1, 2):
            sent_at = monotonic()
            backend.deliver(Q, "1", 2 if holder == "resolver" else 1)
            wait_until(lambda hung=hung: len(server.calls) == hung and not trigger.active_messages)
        early_problem, late_problem = trigger.stuck_handlers(sent_at + OVERDUE_TIMEOUT + 0.1), later_problem(trigger)
        server.recovered.set()
    assert early_problem is None
    assert late_problem is not None


def test_old_hung_job_does_not_backdate_a_busy_moment():
    pool, job = PoolUsage(), Future()
    job.set_running_or_notify_cancel()
    pool.add(job)
    pool.mark_timed_out(job, 10)
    pool.set_probe(Future(), 900)
    assert pool.held_since() == 900
