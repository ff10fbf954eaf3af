"""Tests the detection of work that an async handler leaves running on another thread. A timeout must not retry such a call."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import anyio.to_thread
import pytest

from jmsclient import Retry, aio
from jmsclient.trigger.execution.thread_jobs import tracking_thread_jobs
from tests.support.trigger.handlers import (
    run,
    worker_of,
)
from tests.support.waiting import wait_until


class Database:
    """Imitates aiosqlite, which has a thread per connection and awaitables that wrap a coroutine."""

    def __init__(self, job):
        self._thread = threading.Thread(target=job)

    def __await__(self):
        return self._execute().__await__()

    async def rows(self):
        yield await self

    async def _execute(self):
        self._thread.start()
        await asyncio.get_running_loop().create_future()

    async def idles(self):
        self._thread.start()
        await asyncio.sleep(60)


def wrapped(job):
    pool = ThreadPoolExecutor(1)
    future = pool.submit(job)
    pool.shutdown(wait=False)
    return asyncio.wrap_future(future)


async def own_thread(job):
    thread = threading.Thread(target=job)
    thread.start()
    await asyncio.Event().wait()


async def in_a_task_group(job):
    async with anyio.create_task_group() as group:
        group.start_soon(lambda: anyio.to_thread.run_sync(job, abandon_on_cancel=True))


STARTS = {
    "wrap_future": wrapped,
    "gathered wrap_future": lambda job: asyncio.gather(wrapped(job), asyncio.sleep(60)),
    "AnyIO": lambda job: anyio.to_thread.run_sync(job, abandon_on_cancel=True),
    "AnyIO in its task group": in_a_task_group,
    "a library's thread": Database,
    "a library's thread in wait_for": lambda job: asyncio.wait_for(Database(job), 60),
    "a library's thread in a generator": lambda job: anext(Database(job).rows()),
    "the handler's own thread": own_thread,
}


@pytest.mark.parametrize("start", STARTS.values(), ids=STARTS)
@pytest.mark.slow_except(2)
def test_message_is_in_doubt_if_its_handler_times_out_while_awaiting_a_thread(jms, release, start):
    ran = []

    async def handle(delivery):
        await start(lambda: (ran.append(delivery.attempt), release.wait(60)))

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: ran)
    jms.clock.advance(101)
    assert ([parked_message.reason for parked_message in jms.in_doubt], ran) == (["timeout"], [1])


def test_message_is_in_doubt_if_anyio_delays_the_cancellation_until_its_thread_ends(jms, release):
    ran = []

    async def handle(delivery):
        task = asyncio.current_task()

        def job():
            ran.append(delivery.attempt)
            wait_until(lambda: task.cancelling() or release.is_set())

        await anyio.to_thread.run_sync(job)

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: ran)
    jms.clock.advance(101)
    assert ([parked_message.reason for parked_message in jms.in_doubt], ran) == (["timeout"], [1])


@pytest.mark.leaves_running("AnyIO keeps an idle thread for ten seconds")
def test_message_is_retried_if_its_handler_times_out_before_anyio_gives_it_a_thread(jms):
    limiters, ran = [], []

    async def handle(delivery):
        limiters.append(limiter := anyio.CapacityLimiter(1))
        if delivery.attempt == 1:
            await limiter.acquire_on_behalf_of("another call")
        await anyio.to_thread.run_sync(ran.append, delivery.attempt, limiter=limiter)

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: limiters and limiters[0].statistics().tasks_waiting)
    jms.clock.advance(150)
    wait_until(lambda: ran or jms.in_doubt)
    assert (jms.in_doubt, ran) == ([], [2])


def test_message_is_in_doubt_if_its_own_thread_runs_while_it_waits_for_anyio(jms, release):
    limiters, ran = [], []

    async def handle(delivery):
        ran.append(delivery.attempt)
        thread = threading.Thread(target=release.wait, args=(60,))
        thread.start()
        limiters.append(limiter := anyio.CapacityLimiter(1))
        await limiter.acquire_on_behalf_of("another call")
        await anyio.to_thread.run_sync(thread.join, limiter=limiter)

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: limiters and limiters[0].statistics().tasks_waiting)
    jms.clock.advance(150)
    wait_until(lambda: len(ran) > 1 or jms.in_doubt)
    assert ([parked_message.reason for parked_message in jms.in_doubt], ran) == (["timeout"], [1])


def test_message_is_retried_if_its_handler_times_out_in_another_function_called_run_sync(jms):
    ran = []

    async def run_sync():
        await asyncio.Event().wait()

    async def handle(delivery):
        ran.append(delivery.attempt)
        if delivery.attempt == 1:
            await run_sync()

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: ran)
    jms.clock.advance(150)
    wait_until(lambda: len(ran) > 1 or jms.in_doubt)
    assert (jms.in_doubt, ran) == ([], [1, 2])


def test_message_is_in_doubt_if_its_thread_starts_between_the_timeout_and_the_cancellation(jms, release, monkeypatch):
    ran, deadlines, reschedule = [], [], asyncio.Timeout.reschedule
    monkeypatch.setattr(asyncio.Timeout, "reschedule", lambda scope, when: (deadlines.append(when), reschedule(scope, when)))

    async def handle(delivery):
        ran.append(delivery.attempt)
        deadlines.clear()
        while not (any(deadlines) or release.is_set()):  # the task must be ready to run in every iteration
            await asyncio.sleep(0)
        await own_thread(lambda: release.wait(60))

    run(jms, worker_of("async", handle, timeout=100, retry=Retry(3, on=TimeoutError)), "a")
    wait_until(lambda: ran)
    jms.clock.advance(101)
    assert ([parked_message.reason for parked_message in jms.in_doubt], ran) == (["timeout"], [1])


async def after_finished_jobs(job):
    await anyio.to_thread.run_sync(int)
    await wrapped(int)
    await asyncio.to_thread(job)
    await asyncio.sleep(60)


async def receives(job):
    async with aio.connect("embedded:thread-jobs") as connection:
        consumer = await (await connection.create_session()).create_consumer("empty")
        job()
        await consumer.receive()


@pytest.mark.parametrize("handle", [after_finished_jobs, lambda job: Database(job).idles(), receives])
def test_task_that_is_not_awaiting_a_thread_has_no_running_thread_job(release, handle):
    async def main():
        started, loop = asyncio.Event(), asyncio.get_running_loop()

        def job():
            loop.call_soon_threadsafe(started.set)
            if handle not in (after_finished_jobs, receives):
                release.wait(60)

        with tracking_thread_jobs(loop, None) as jobs:
            task = asyncio.create_task(handle(job))
        await started.wait()
        async with asyncio.timeout(30):
            while jobs.are_running():
                await asyncio.sleep(0.001)
        assert task.cancel()
        await asyncio.wait([task])

    asyncio.run(main())


def test_dns_lookup_is_not_tracked_as_thread_job():
    async def main():
        loop = asyncio.get_running_loop()
        loop.set_default_executor(pool := ThreadPoolExecutor(1))
        pool.submit((busy := threading.Event()).wait, 30)
        with tracking_thread_jobs(loop, None) as jobs:
            lookup = asyncio.create_task(loop.getaddrinfo("127.0.0.1", 0))
        await asyncio.sleep(0)
        running = jobs.are_running()
        busy.set()
        await lookup
        return running

    assert not asyncio.run(main())
