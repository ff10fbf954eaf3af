"""Measures sending, receiving, read ahead and iteration on the in-memory embedded broker, through the public API.

Single-threaded benchmarks use CPU time, so that other processes do not affect them. Benchmarks with two threads use elapsed time.
"""

from __future__ import annotations

import queue
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count, islice

from bench_pairs import Measurement, Ratio, Size, Timer, between_threads, run_in_thread

import jmsclient
from jmsclient import Connection, MessageConsumer, Queue

BATCH = 64
BODY = "x" * 100
WINDOW = 1_000

_brokers = count(1)


@contextmanager
def connection(parameters: str = "") -> Iterator[Connection]:
    """Yield a connection to a new embedded broker."""
    with jmsclient.connect(f"embedded:bench-{next(_brokers)}{parameters}") as conn:
        yield conn


def fill(conn: Connection, bodies: Iterable[str]) -> None:
    """Send the bodies and return once they are queued. This uses another thread, because main-thread sends may return earlier."""

    def send() -> float:
        conn.create_session().create_producer("queue:///bench", persistent=False).send_many(bodies)
        return 0.0

    run_in_thread(send)


# -- between two threads ----------------------------------------------------------------------------------------------------------


def standard_queue(size: Size, timer: Timer = time.perf_counter) -> float:
    """Measure `queue.Queue` with one `put` and one `get` per message."""
    fifo: queue.Queue[str] = queue.Queue()

    def produce() -> None:
        for _ in range(size.messages):
            fifo.put(BODY)

    def consume() -> None:
        for _ in range(size.messages):
            assert fifo.get() == BODY

    return size.messages / between_threads(produce, consume, timer)


def send_one_receive_one(size: Size, timer: Timer = time.perf_counter) -> float:
    """Measure one `send` and one `receive` per message. Producer and consumer each have a session and a thread."""
    with connection() as conn:
        producer = conn.create_session().create_producer("queue:///bench", persistent=False)
        consumer = conn.create_session().create_consumer("queue:///bench")

        def produce() -> None:
            for _ in range(size.messages):
                producer.send(BODY)

        def consume() -> None:
            for _ in range(size.messages):
                received = consumer.receive(30.0)
                assert received is not None
                assert received.body == BODY

        return size.messages / between_threads(produce, consume, timer)


def send_many_iterate(size: Size, timer: Timer = time.perf_counter) -> float:
    """Measure `send_many` in batches of 64 on one thread and `for message in consumer` on another."""
    with connection() as conn:
        producer = conn.create_session().create_producer("queue:///bench", persistent=False)
        consumer = conn.create_session().create_consumer("queue:///bench")

        def produce() -> None:
            for start in range(0, size.messages, BATCH):
                producer.send_many([BODY] * min(BATCH, size.messages - start))

        def consume() -> None:
            for received in islice(consumer, size.messages):
                assert received.body == BODY

        return size.messages / between_threads(produce, consume, timer)


def by_cpu(measured: Callable[[Size, Timer], float]) -> Measurement:
    """Return a variant of the measurement that uses the CPU time of both threads instead of elapsed time."""
    return lambda size: measured(size, time.process_time)


# -- receiving from a full queue -------------------------------------------------------------------------------------


def _receive_all(size: Size, open_consumer: Callable[[Connection], MessageConsumer]) -> float:
    """Return the messages per second that a consumer receives from a full queue."""
    with connection() as conn:
        fill(conn, [BODY] * size.messages)

        def receive() -> float:
            consumer = open_consumer(conn)
            started = time.thread_time()
            for _ in range(size.messages):
                received = consumer.receive(30.0)
                assert received is not None
                assert received.body == BODY
            return time.thread_time() - started

        return size.messages / run_in_thread(receive)


def taken(size: Size) -> float:
    """Measure receiving with read ahead, which settles non-persistent messages on arrival."""
    destination = Queue("bench", read_ahead_allowed="yes")
    return _receive_all(size, lambda conn: conn.create_session().create_consumer(destination))


def kept(size: Size) -> float:
    """Measure receiving with the same window but without read ahead, which settles each message on delivery."""
    destination = Queue("bench", read_ahead_allowed="no")
    return _receive_all(size, lambda conn: conn.create_session().create_consumer(destination, prefetch=WINDOW))


def pull(size: Size) -> float:
    """Measure receiving without prefetch, which requests each message separately."""
    return _receive_all(size, lambda conn: conn.create_session().create_consumer("queue:///bench", prefetch=0))


# -- iterating --------------------------------------------------------------------------------------------------------------------


def iterate_consumer(size: Size) -> float:
    """Return the seconds per message of `for message in consumer: message.body` on a full queue."""
    with connection() as conn:
        fill(conn, [BODY] * size.messages)

        def iterate() -> float:
            messages = islice(conn.create_session().create_consumer("queue:///bench"), size.messages)
            started = time.thread_time()
            for message in messages:
                message.body  # noqa: B018  # the read is being measured
            return time.thread_time() - started

        return run_in_thread(iterate) / size.messages


def iterate_deque(size: Size) -> float:
    """Return the seconds per message of a loop that reads the bodies of unread messages in a deque."""
    with connection() as conn:
        fill(conn, [BODY] * size.messages)

        def iterate() -> float:
            messages = deque(islice(conn.create_session().create_consumer("queue:///bench"), size.messages))
            started = time.thread_time()
            for message in messages:
                message.body  # noqa: B018
            return time.thread_time() - started

        return run_in_thread(iterate) / size.messages


# -- the main thread --------------------------------------------------------------------------------------------------------------


def _send_all(size: Size, run: Callable[[Callable[[], float]], float]) -> float:
    with connection() as conn:
        producer = conn.create_session().create_producer("queue:///bench", persistent=False)

        def send() -> float:
            started = time.perf_counter()
            for _ in range(size.messages):
                producer.send(BODY)
            return time.perf_counter() - started

        return size.messages / run(send)


def send_on_main_thread(size: Size) -> float:
    """Measure single sends on the main thread, where the library must guard against exceptions from signal handlers."""
    return _send_all(size, lambda send: send())


def send_on_a_thread(size: Size) -> float:
    """Measure single sends on a thread other than the main thread."""
    return _send_all(size, run_in_thread)


def _ratio(name: str, ours: Measurement, theirs: Measurement, target: float | None, **more: object) -> Ratio:
    about = {"acknowledge": "AUTO", "persistent": False, **more}
    return Ratio(name=f"embedded: {name}", ours=ours, theirs=theirs, target=target, about=about)


RATIOS = (
    _ratio("send one, receive one, to queue.Queue", send_one_receive_one, standard_queue, 0.4, threads=2),
    _ratio("send_many 64, iterate, to queue.Queue", send_many_iterate, standard_queue, 1.2, threads=2),
    _ratio("send one, receive one, to queue.Queue, by CPU", by_cpu(send_one_receive_one), by_cpu(standard_queue), None, threads=2),
    _ratio("send_many 64, iterate, to queue.Queue, by CPU", by_cpu(send_many_iterate), by_cpu(standard_queue), None, threads=2),
    _ratio("read ahead to pull", taken, pull, 2.0, threads=1),
    _ratio("taken to kept", taken, kept, 1.0, threads=1),
    Ratio(
        name="embedded: iterate and read the body, to a deque",
        ours=iterate_consumer,
        theirs=iterate_deque,
        target=25.0,
        better="lower",
        unit="s/message",
        about={"acknowledge": "AUTO", "persistent": False, "threads": 1},
    ),
    _ratio("send one on the main thread, to another thread", send_on_main_thread, send_on_a_thread, None, threads=1),
)
