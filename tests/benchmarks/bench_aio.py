"""Compares `jmsclient.aio` with the synchronous API, and with proton on Artemis, in messages per CPU second.

Both sides of a pair run on the same kind of thread, because calls on the main thread delegate their work to other threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice

import artemis_clients as clients
import bench_embedded
from artemis_clients import WINDOW, Stopwatch, ThroughputMeasurement
from artemis_setup import CLIENT, new_queue, pinned_to
from bench_pairs import Measurement, Ratio, Size, run_in_thread

import jmsclient
from jmsclient import aio

BYTES = 100
BATCH_SIZE = 1000
Sends = Callable[[aio.MessageProducer, list[bytes]], Awaitable[object]]


def _rate(stopwatch: Stopwatch, count: int) -> float:
    return 1e6 / stopwatch.throughput(count).cpu


def by_cpu(measured: ThroughputMeasurement) -> Measurement:
    return lambda size: 1e6 / measured(size).cpu


# -- receiving ----------------------------------------------------------------------------------------------------------


async def iterate(url: str, queue: str, count: int, prefetch: int | None = None) -> float:
    """Measure `async for`, reading each id and body. Timing starts after the first message."""
    stopwatch, remaining = Stopwatch(), count - 1
    async with aio.connect(url) as connection:
        consumer = await (await connection.create_session()).create_consumer(queue, prefetch=prefetch)
        await consumer.receive()
        stopwatch.start()
        async for message in consumer:
            message.message_id, message.body  # noqa: B018  # the reads are being measured
            remaining -= 1
            if not remaining:
                break
        return _rate(stopwatch, count - 1)


def iterate_embedded(size: Size, *, awaited: bool) -> float:
    """Measure iteration over a full queue on the main thread, where applications run their event loop."""
    url = f"embedded:{new_queue()}"
    with jmsclient.connect(url) as connection:
        bench_embedded.fill(connection, [bench_embedded.BODY] * size.messages)
        if awaited:
            return asyncio.run(iterate(url, "bench", size.messages))
        stopwatch, consumer = Stopwatch(), connection.create_session().create_consumer("bench")
        stopwatch.start()
        for message in islice(consumer, size.messages):
            message.message_id, message.body  # noqa: B018
        return _rate(stopwatch, size.messages)


def iterate_artemis(size: Size) -> float:
    url, queue = clients.ready(size).url, new_queue()
    clients.fill(queue, size.messages, BYTES)
    with pinned_to(CLIENT):
        return run_in_thread(lambda: asyncio.run(iterate(url, queue, size.messages, WINDOW)))


# -- sending ------------------------------------------------------------------------------------------------------------


def send_with_gather(producer: aio.MessageProducer, bodies: list[bytes]) -> Awaitable[object]:
    return asyncio.gather(*map(producer.send, bodies))


def send_artemis(sends: Sends, size: Size) -> float:
    """Measure sending in batches of 1,000. Each batch is confirmed before the next begins."""
    server, queue = clients.ready(size), new_queue()
    rounds, bodies = max(1, size.messages // BATCH_SIZE), [b"x" * BYTES] * BATCH_SIZE

    async def send() -> float:
        stopwatch = Stopwatch()
        async with aio.connect(server.url) as connection:
            producer = await (await connection.create_session()).create_producer(queue, persistent=False)
            await producer.send(bodies[0])  # attaches the link before timing starts
            stopwatch.start()
            for _ in range(rounds):
                await sends(producer, bodies)
            return _rate(stopwatch, rounds * BATCH_SIZE)

    with pinned_to(CLIENT):
        rate = run_in_thread(lambda: asyncio.run(send()))
    clients.empty(server, queue, rounds * BATCH_SIZE + 1)
    return rate


def _ratio(name: str, ours: Measurement, theirs: Measurement, target: float | None) -> Ratio:
    return Ratio(name=f"asyncio, {name}", ours=ours, theirs=theirs, target=target, unit="messages a second of CPU")


_send_many = by_cpu(clients.our_sending(BYTES))
RATIOS = (
    _ratio("embedded: async for, to for", partial(iterate_embedded, awaited=True), partial(iterate_embedded, awaited=False), 0.7),
    _ratio("Artemis: async for, to for", iterate_artemis, by_cpu(clients.ours(BYTES)), 0.7),
    _ratio("Artemis: async for, to proton's BlockingReceiver", iterate_artemis, by_cpu(clients.blocking_receiver(BYTES)), 5.0),
    _ratio("Artemis: 1,000 sends gathered, to send_many", partial(send_artemis, send_with_gather), _send_many, 0.5),
    _ratio("Artemis: await send_many, to send_many", partial(send_artemis, aio.MessageProducer.send_many), _send_many, None),
)
