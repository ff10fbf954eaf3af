"""Compares a trigger whose 32 handlers wait 5 ms with 32 bare threads or tasks that wait as long.

The ratio is the share of a handler's slot that is spent in the handler. The rest goes to the history's round trip and to thread
switches. The trigger has a Redis history, and its messages wait on an embedded broker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from bench_pairs import Ratio, Size, run_in_thread
from bench_trigger import flushed, messages, redis_port

import jmsclient
from jmsclient import Message, Worker

WAIT = 0.005
HANDLERS = 32


def wait(message: Message) -> None:
    time.sleep(WAIT)


async def wait_async(message: Message) -> None:
    await asyncio.sleep(WAIT)


def trigger(handler: Callable[[Message], object]) -> Callable[[Size], float]:
    """Return a measurement of messages per second, from the first completion to the last."""

    def measure(size: Size) -> float:
        flushed().close()
        number, broker_url = messages(size), "embedded:bench-waiting"
        with jmsclient.connect(broker_url) as connection:
            producer = connection.create_session().create_producer("bench", persistent=False)
            producer.send_many([Message("x" * 100) for _ in range(number)])
            worker = Worker(broker_url, name="bench", history=f"redis://127.0.0.1:{redis_port()}/0")
            worker.trigger("bench", name="bench", prefetch=1000, concurrency=HANDLERS)(handler)
            worker.start()
            counters = worker.triggers["bench"].pipeline.counters
            while not counters.completed:
                time.sleep(0.001)
            started, completed = time.perf_counter(), counters.completed
            while (remaining := number - counters.completed) > 0:
                time.sleep(max(0.001, remaining * WAIT / HANDLERS / 2))  # poll rarely, because each poll takes the GIL
            seconds = time.perf_counter() - started
            worker.stop()
        return (number - completed) / seconds

    return measure


def bare_threads(size: Size) -> float:
    each = messages(size) // HANDLERS

    def loop() -> None:
        for _ in range(each):
            time.sleep(WAIT)

    started = time.perf_counter()
    with ThreadPoolExecutor(HANDLERS) as pool:
        for _ in range(HANDLERS):
            pool.submit(loop)
    return each * HANDLERS / (time.perf_counter() - started)


def bare_tasks(size: Size) -> float:
    each = messages(size) // HANDLERS

    async def loop() -> None:
        for _ in range(each):
            await asyncio.sleep(WAIT)

    async def measure() -> float:
        started = time.perf_counter()
        await asyncio.gather(*(loop() for _ in range(HANDLERS)))
        return each * HANDLERS / (time.perf_counter() - started)

    return run_in_thread(lambda: asyncio.run(measure()))


RATIOS = (
    Ratio(name="slots: 32 handlers that wait 5 ms, to 32 bare threads", ours=trigger(wait), theirs=bare_threads, target=0.85),
    Ratio(
        name="slots: 32 async handlers that wait 5 ms, to 32 bare tasks", ours=trigger(wait_async), theirs=bare_tasks, target=0.85
    ),
)
