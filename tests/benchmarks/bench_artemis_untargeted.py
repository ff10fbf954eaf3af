"""Artemis benchmarks that have no target: TLS, several consumers, latency and persistent messages.

The persistent benchmarks come last, because they replace the broker with one that uses the disk. The requirements are those of
bench_artemis.py.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections import deque
from collections.abc import Callable

import artemis_clients as clients
from artemis_clients import WINDOW, CachedMeasurement, ThroughputMeasurement
from artemis_setup import CLIENT, new_queue, pinned_to
from bench_artemis import pair
from bench_pairs import Ratio, Size, run_in_thread

import jmsclient

SEND_INTERVAL = 0.001
"""Seconds between sends while latency is measured."""
_RECEIVE_TIMEOUT = 0.5
_PAIRS = 3


def consumers(number: int) -> Callable[[Size], float]:
    """Measure the total rate of `number` consumers of one queue. They share a connection, and each has a session and a thread."""

    def measured(size: Size) -> float:
        count, queue = clients.messages(size, 100, 1_000_000), new_queue()
        server = clients.ready(size)
        clients.fill(queue, count, 100)
        spans: list[tuple[float, float]] = []

        def consume() -> None:
            consumer = connection.create_session().create_consumer(f"queue:///{queue}", prefetch=WINDOW)
            ready.wait()
            first = last = 0.0
            while (message := consumer.receive(_RECEIVE_TIMEOUT)) is not None:
                message.message_id  # noqa: B018
                message.body  # noqa: B018
                last = time.perf_counter()
                first = first or last
            if first:
                spans.append((first, last))

        ready = threading.Barrier(number)
        with pinned_to(CLIENT), jmsclient.connect(server.url) as connection:
            threads = [threading.Thread(target=consume, name=f"bench-consumer-{index}") for index in range(number)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        return count / (max(last for _, last in spans) - min(first for first, _ in spans))

    return measured


class Latency:
    """Measures milliseconds from send to receive, at 1,000 messages per second.

    `median` runs the measurement, and a later call of `tail` reuses its samples for the 99th percentile.
    """

    def __init__(self) -> None:
        self._samples: deque[list[float]] = deque()

    def median(self, size: Size) -> float:
        latencies = self._measured(size)
        self._samples.append(latencies)
        return statistics.median(latencies) * 1e3

    def tail(self, size: Size) -> float:
        latencies = self._samples.popleft() if self._samples else self._measured(size)
        return statistics.quantiles(latencies, n=100)[-1] * 1e3

    def _measured(self, size: Size) -> list[float]:
        count, queue = max(50, size.messages // 10), f"queue:///{new_queue()}"
        server = clients.ready(size)
        sent, latencies = [0.0] * count, [0.0] * count
        ready = threading.Event()

        def receive() -> None:
            consumer = receiving.create_session().create_consumer(queue, prefetch=WINDOW)
            ready.set()
            next(consumer)
            for number in range(count):
                next(consumer)
                latencies[number] = time.perf_counter() - sent[number]

        def send() -> float:
            producer = sending.create_session().create_producer(queue, persistent=False)
            producer.send(b"")  # attaches the link before timing starts
            ready.wait()
            began = time.perf_counter()
            for number in range(count):
                time.sleep(max(0.0, began + number * SEND_INTERVAL - time.perf_counter()))
                sent[number] = time.perf_counter()
                producer.send(b"x" * 100)
            return 0.0

        with pinned_to(CLIENT), jmsclient.connect(server.url) as sending, jmsclient.connect(server.url) as receiving:
            thread = threading.Thread(target=receive, name="bench-consumer")
            thread.start()
            run_in_thread(send)
            thread.join()
        return latencies


def _untargeted(name: str, measured: ThroughputMeasurement) -> Ratio:
    about = {"bytes": 100, "window": WINDOW, "acknowledge": "AUTO"}
    return Ratio(name=f"Artemis 100 B, {name}", ours=CachedMeasurement(measured).rate, pairs=_PAIRS, about=about)


def _ratios() -> tuple[Ratio, ...]:
    latency = Latency()
    millis = {"unit": "ms", "better": "lower", "pairs": _PAIRS}
    return (
        *pair("kept, over TLS, to without", 100, clients.ours(100, tls=True), clients.ours(100), None),
        *pair("send_many, over TLS, to without", 100, clients.our_sending(100, tls=True), clients.our_sending(100), None),
        Ratio(name="Artemis 100 B, four consumers, to one", ours=consumers(4), theirs=consumers(1)),
        Ratio(name="Artemis 100 B, latency at 1,000 a second, median", ours=latency.median, **millis),
        Ratio(name="Artemis 100 B, latency at 1,000 a second, 99th percentile", ours=latency.tail, **millis),
        _untargeted("persistent, kept", clients.ours(100, persistent=True)),
        _untargeted("persistent, send_many", clients.our_sending(100, persistent=True)),
    )


RATIOS = _ratios()
