"""An async lifespan shares its event loop with the async handlers."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from jmsclient import Retry, TransientError, Worker


def worker_with(lifespan, steps):
    worker = Worker(lifespan=asynccontextmanager(lifespan))

    @worker.trigger("q", retry=Retry(1))
    async def handle(body: str):
        steps.append(("handle", asyncio.get_running_loop()))
        if len(steps) == 2:
            raise TransientError("busy")

    return worker


@pytest.mark.parametrize("hosted", [False, True])
def test_handlers_run_inside_the_lifespan_on_its_loop(jms, hosted):
    steps = []

    async def lifespan(worker):
        steps.append(("enter", asyncio.get_running_loop()))
        task = asyncio.current_task()
        yield
        assert asyncio.current_task() is task
        steps.append(("exit", asyncio.get_running_loop()))

    def send():
        jms.send("q", "a")
        assert jms.dead_letters == []

    async def application():
        async with worker:
            await asyncio.to_thread(send)
        assert steps[0][1] is asyncio.get_running_loop()

    worker = worker_with(lifespan, steps)
    jms.isolate(worker)
    if hosted:
        asyncio.run(application())
    else:
        with worker:
            send()
    assert steps == [(name, steps[0][1]) for name in ("enter", "handle", "handle", "exit")]


async def fail_on_entry(worker):
    raise OSError("database")
    yield


async def fail_in_background(worker):
    async def fail():
        raise OSError("database")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())
        yield


@pytest.mark.parametrize(("lifespan", "error"), [(fail_on_entry, OSError), (fail_in_background, ExceptionGroup)])
def test_failed_lifespan_stops_the_worker(jms, lifespan, error):
    worker = worker_with(lifespan, [])
    with pytest.raises(error):
        worker.run()
    assert not worker.running


def test_stop_cancels_a_lifespan_that_hangs_on_entry(jms):
    async def lifespan(worker):
        worker.request_stop()
        await asyncio.Event().wait()
        yield

    assert worker_with(lifespan, []).run().clean
