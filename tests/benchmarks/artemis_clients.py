"""The clients that are measured against a real Artemis: jmsclient, three proton clients and two Java clients.

Each client function returns a measurement of messages per second and client CPU time per message. jmsclient fills the queue for
every receiver, so all clients receive the same messages.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple

from artemis_setup import CLIENT, BenchArtemis, broker, java, new_queue, pinned_to
from bench_pairs import QUICK, Size, require_proton, run_in_thread

import jmsclient

WINDOW = 1000
SHARES = {100: 1.0, 1024: 1.0, 10240: 0.25}
"""The fraction of the message count to use, by body size. The full count of 10 KB messages would need gigabytes."""
AUTO, DUPS_OK = jmsclient.AcknowledgeMode.AUTO, jmsclient.AcknowledgeMode.DUPS_OK
TAKEN = "?readAheadAllowed=YES"


class Throughput(NamedTuple):
    """Messages per second, and microseconds of client CPU time per message, summed over all threads."""

    rate: float
    cpu: float


ThroughputMeasurement = Callable[[Size], Throughput]


class CachedMeasurement:
    """One side of a pair. `rate` runs the measurement, and a later call of `cpu` reuses its result."""

    def __init__(self, measured: ThroughputMeasurement) -> None:
        self._measured = measured
        self._results: deque[Throughput] = deque()

    def rate(self, size: Size) -> float:
        results = self._measured(size)
        self._results.append(results)
        return results.rate

    def cpu(self, size: Size) -> float:
        return (self._results.popleft() if self._results else self._measured(size)).cpu


def messages(size: Size, bytes_: int, max_count: int) -> int:
    """Return the number of messages for this body size. `max_count` limits it for slow clients."""
    return min(max(50, int(size.messages * SHARES.get(bytes_, 1.0))), max_count)


def ready(size: Size, *, persistent: bool = False) -> BenchArtemis:
    """Return the broker, after warming it up if it is new. A cold broker is five times slower and would hide the client's cost."""
    server = broker(persistent=persistent)
    if not server.warm:
        server.warm = True
        for _ in range(5 if size.messages > QUICK.messages else 0):
            ours(100, persistent=persistent)(Size(messages=40_000))
    return server


def fill(queue: str, count: int, bytes_: int, *, persistent: bool = False) -> None:
    """Send `count` messages with two properties to a queue."""
    message = jmsclient.Message(b"x" * bytes_, properties={"kind": "order", "n": 7})
    with jmsclient.connect(broker(persistent=persistent).url) as connection:
        connection.create_session().create_producer(f"queue:///{queue}", persistent=persistent).send_many([message] * count)


def empty(server: BenchArtemis, queue: str, count: int) -> None:
    """Consume the sent messages, because a full broker would slow down later measurements."""
    with jmsclient.connect(server.url) as connection:
        stream = iter(connection.create_session().create_consumer(f"queue:///{queue}", prefetch=WINDOW))
        for _ in range(count):
            next(stream)


class Stopwatch:
    """Measures elapsed time and CPU time since `start`."""

    def start(self) -> None:
        self._began, self._busy = time.perf_counter(), time.process_time()

    def throughput(self, count: int) -> Throughput:
        elapsed, busy = time.perf_counter() - self._began, time.process_time() - self._busy
        return Throughput(count / elapsed, busy / count * 1e6)


# -- receiving ----------------------------------------------------------------------------------------------------------


def ours(
    bytes_: int,
    *,
    mode: Any = AUTO,
    prefetch: int = WINDOW,
    flags: str = "",
    max_count: int = 1_000_000,
    persistent: bool = False,
    tls: bool = False,
) -> ThroughputMeasurement:
    """Measure `for message in consumer`, reading each id and body. Timing starts after the first message."""

    def measured(size: Size) -> Throughput:
        count, queue = messages(size, bytes_, max_count), new_queue()
        server = ready(size, persistent=persistent)
        fill(queue, count, bytes_, persistent=persistent)
        stopwatch = Stopwatch()

        def run() -> None:
            session = connection.create_session(mode)
            stream = iter(session.create_consumer(f"queue:///{queue}{flags}", prefetch=prefetch))
            next(stream)
            stopwatch.start()
            for _ in range(count - 1):
                message = next(stream)
                message.message_id  # noqa: B018
                message.body  # noqa: B018
            results.append(stopwatch.throughput(count - 1))

        results: list[Throughput] = []
        with pinned_to(CLIENT), jmsclient.connect(server.tls_url if tls else server.url) as connection:
            run_in_thread(lambda: run() or 0.0)
        return results[0]

    return measured


def java_receiving(bytes_: int, client: str, mode: str) -> ThroughputMeasurement:
    """Measure receiving in Java. `client` is `qpid` or `core`, and `mode` is `auto` or `dups`."""

    def measured(size: Size) -> Throughput:
        count, queue = messages(size, bytes_, 1_000_000), new_queue()
        url = _java_url(client, ready(size).port)
        if size.messages > QUICK.messages:
            _warm_java(client, mode)
        fill(queue, count, bytes_)
        seconds, busy = java().run("receive", client, mode, url, queue, count)
        return Throughput((count - 1) / seconds, busy / (count - 1) * 1e6)

    return measured


@cache
def _warm_java(client: str, mode: str) -> None:
    """Warm up the JIT compiler with four runs, in addition to the usual warm-up run."""
    url = _java_url(client, broker().port)
    for _ in range(4):
        queue = new_queue()
        if mode == "send":
            java().run("send", client, url, queue, 50_000, 100)
            empty(broker(), queue, 50_000)
        else:
            fill(queue, 50_000, 100)
            java().run("receive", client, mode, url, queue, 50_000)


def _java_url(client: str, port: int) -> str:
    return f"tcp://127.0.0.1:{port}" if client == "core" else f"amqp://127.0.0.1:{port}?jms.prefetchPolicy.all={WINDOW}"


def handler(bytes_: int) -> ThroughputMeasurement:
    """Measure proton's MessagingHandler with the same prefetch window."""

    def measured(size: Size) -> Throughput:
        require_proton()
        from proton.handlers import MessagingHandler
        from proton.reactor import Container

        count, queue, url = messages(size, bytes_, 5000), new_queue(), ready(size).url
        fill(queue, count, bytes_)
        stopwatch, results = Stopwatch(), list[Throughput]()

        class CountingHandler(MessagingHandler):  # type: ignore[misc]
            remaining = count

            def __init__(self) -> None:
                super().__init__(prefetch=WINDOW)

            def on_start(self, event: Any) -> None:
                connection = event.container.connect(url, allowed_mechs="ANONYMOUS", reconnect=False)
                event.container.create_receiver(connection, queue)

            def on_message(self, event: Any) -> None:
                if self.remaining == count:
                    stopwatch.start()
                self.remaining -= 1
                event.message.id  # noqa: B018
                event.message.body  # noqa: B018
                if not self.remaining:
                    results.append(stopwatch.throughput(count - 1))
                    event.connection.close()

        with pinned_to(CLIENT):
            run_in_thread(lambda: Container(CountingHandler()).run() or 0.0)
        return results[0]

    return measured


def blocking_receiver(bytes_: int) -> ThroughputMeasurement:
    """Measure proton's BlockingReceiver with the same prefetch window, accepting each message."""

    def measured(size: Size) -> Throughput:
        require_proton()
        count, queue, url = messages(size, bytes_, 5000), new_queue(), ready(size).url
        fill(queue, count, bytes_)
        stopwatch, results = Stopwatch(), list[Throughput]()

        def run() -> None:
            from proton.utils import BlockingConnection

            connection = BlockingConnection(url, timeout=30, allowed_mechs="ANONYMOUS")
            receiver = connection.create_receiver(queue, credit=WINDOW)
            for number in range(count):
                message = receiver.receive()
                message.id  # noqa: B018
                message.body  # noqa: B018
                receiver.accept()
                if number == 0:
                    stopwatch.start()
            results.append(stopwatch.throughput(count - 1))
            connection.close()

        with pinned_to(CLIENT):
            run_in_thread(lambda: run() or 0.0)
        return results[0]

    return measured


# -- sending ------------------------------------------------------------------------------------------------------------


def our_sending(bytes_: int, *, persistent: bool = False, tls: bool = False) -> ThroughputMeasurement:
    """Measure `send_many`, which returns when the broker has confirmed every message."""

    def measured(size: Size) -> Throughput:
        count, queue = messages(size, bytes_, 1_000_000), new_queue()
        server = ready(size, persistent=persistent)
        bodies = [b"x" * bytes_] * count
        stopwatch, results = Stopwatch(), list[Throughput]()

        def run() -> None:
            producer = connection.create_session().create_producer(f"queue:///{queue}", persistent=persistent)
            producer.send(bodies[0])  # attaches the link before timing starts
            stopwatch.start()
            producer.send_many(bodies)
            results.append(stopwatch.throughput(count))

        with pinned_to(CLIENT), jmsclient.connect(server.tls_url if tls else server.url) as connection:
            run_in_thread(lambda: run() or 0.0)
        empty(server, queue, count + 1)
        return results[0]

    return measured


def blocking_sender(bytes_: int) -> ThroughputMeasurement:
    """Measure proton's BlockingSender, which waits for the outcome of each message."""

    def measured(size: Size) -> Throughput:
        require_proton()
        count, queue, server = messages(size, bytes_, 2000), new_queue(), ready(size)
        stopwatch, results = Stopwatch(), list[Throughput]()

        def run() -> None:
            from proton import Message
            from proton.utils import BlockingConnection

            connection = BlockingConnection(server.url, timeout=30, allowed_mechs="ANONYMOUS")
            sender = connection.create_sender(queue)
            body = b"x" * bytes_
            stopwatch.start()
            for _ in range(count):
                sender.send(Message(body=body, durable=False))
            results.append(stopwatch.throughput(count))
            connection.close()

        with pinned_to(CLIENT):
            run_in_thread(lambda: run() or 0.0)
        empty(server, queue, count)
        return results[0]

    return measured


def java_sending(bytes_: int, client: str) -> ThroughputMeasurement:
    """Measure sending in Java, which does not wait for the outcome of a non-persistent message."""

    def measured(size: Size) -> Throughput:
        count, queue, server = messages(size, bytes_, 1_000_000), new_queue(), ready(size)
        url = _java_url(client, server.port)
        if size.messages > QUICK.messages:
            _warm_java(client, "send")
        seconds, busy = java().run("send", client, url, queue, count, bytes_)
        empty(server, queue, count)
        return Throughput(count / seconds, busy / count * 1e6)

    return measured
