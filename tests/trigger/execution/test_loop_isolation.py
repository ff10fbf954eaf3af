"""One async handler's blocking call or exit does not fail the other calls on its event loop."""

import asyncio
import sys
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from jmsclient import TriggerOptions, Worker
from jmsclient.concurrency.event_loops import PrivateLoop
from jmsclient.trigger.execution import loop_deadline
from jmsclient.trigger.execution.loop_deadline import LoopDeadline
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-72")


@pytest.fixture
def clock(monkeypatch):
    """Return a clock that also stands for real time, and is moved by setting `now`."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(loop_deadline, "monotonic", clock.monotonic)
    return clock


@pytest.mark.parametrize(("timeout", "blocks"), [(2, [5]), (0.1, [5]), (2, [1] * 100)])
def test_deadline_stands_still_while_other_code_blocks_the_loop(clock, timeout, blocks):
    deadline = LoopDeadline(None, timeout, clock)
    for seconds in blocks:
        clock.now += seconds
        assert deadline.check() > 0
    while deadline.check() > 1e-9:
        clock.now += deadline.delay
    assert sum(blocks) < clock.now < sum(blocks) + timeout


@pytest.mark.parametrize("step", ["send", "throw"])
def test_deadline_counts_the_time_for_which_its_own_handler_blocks(clock, step):
    def block(_):
        clock.now += 5

    deadline = LoopDeadline(SimpleNamespace(send=block, throw=block), 2, clock)
    getattr(deadline, step)(None)
    assert deadline.check() < 0


@pytest.mark.slow
@pytest.mark.parametrize("blocker", ["exports", "payments"], ids=["other trigger", "same trigger"])
def test_call_outlasts_its_timeout_behind_a_blocking_call(jms, blocker):
    worker, began, blocking = Worker(history="memory:"), threading.Event(), threading.Event()

    async def handle(body: str) -> None:
        if body == "block":
            blocking.set()
            threading.Event().wait(1.2)
        else:
            began.set()
            while not blocking.is_set():
                await asyncio.sleep(0.005)
        await asyncio.sleep(0.05)

    worker.trigger("payments", concurrency=2, timeout=1)(handle)
    worker.trigger("exports")(handle)
    jms.run(worker)
    jms.send("payments", "pay")
    assert began.wait(TIMEOUT)
    jms.send(blocker, "block")
    assert [message.body for message in jms.dead_letters] == (["block"] if blocker == "payments" else [])


async def gather(coroutine):
    await asyncio.gather(coroutine)


async def task_group(coroutine):
    async with asyncio.TaskGroup() as group:
        group.create_task(coroutine)


@asynccontextmanager
async def lifespan():
    yield


@pytest.mark.parametrize(("start", "error"), [(gather, SystemExit), (task_group, SystemExit), (gather, KeyboardInterrupt)])
@pytest.mark.parametrize("loop", ["shared", "own", "lifespan"])
def test_exit_in_a_child_task_fails_only_its_call(jms, start, error, loop):
    worker, handled = Worker(history="memory:", lifespan=lifespan if loop == "lifespan" else None), []

    async def render(body):
        if body == "bad":
            raise error
        handled.append(body)

    @worker.trigger("reports", options=TriggerOptions(own_loop=loop == "own"))
    async def report(body: str) -> None:
        await start(render(body))

    jms.run(worker)
    for body in ("bad", "good"):
        jms.send("reports", body)
    assert ([message.body for message in jms.dead_letters], handled) == (["bad"], ["good"])


def test_exit_in_the_iteration_of_the_stop_does_not_undo_it():
    loop = PrivateLoop("test")
    loop.stop(0)
    loop.call_soon(sys.exit)
    loop.thread.start()
    loop.thread.join(TIMEOUT)
    assert loop.loop.is_closed()
