"""A handler that sends 200 messages per call, against `send_many` of the same messages, and bulk sends to a distant Classic."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from uuid import uuid4

import artemis_clients
import bench_spring
from bench_outbox import rabbitmq_url
from bench_pairs import QUICK, Ratio, Size

from jmsclient import Connection, Delivery, Worker, connect

BODIES = ["x" * 100] * 200
BrokerUrl = Callable[[Size], str]


def _calls(size: Size) -> int:
    return max(1, min(20, size.messages // len(BODIES)))


def _empty(connection: Connection, queue: str, count: int) -> None:
    consumer = connection.create_session().create_consumer(queue)
    for _ in range(count):
        assert consumer.receive(60) is not None


def by_handler(broker_url: BrokerUrl, size: Size) -> float:
    """Measure from the start of the second call to the start of the last. A call starts when the previous one is confirmed."""
    url, calls, source, target = broker_url(size), _calls(size), uuid4().hex, uuid4().hex
    worker, starts = Worker(url), SimpleQueue[float]()

    @worker.trigger(source)
    def split(delivery: Delivery) -> None:
        starts.put(time.perf_counter())
        for body in BODIES:
            delivery.send(target, body)

    with connect(url) as connection:
        connection.create_session().create_producer(source).send_many(["order"] * (calls + 2))
        with worker:
            times = [starts.get(timeout=60) for _ in range(calls + 2)]
            _empty(connection, target, (calls + 2) * len(BODIES))
    return calls * len(BODIES) / (times[-1] - times[1])


def by_send_many(broker_url: BrokerUrl, size: Size) -> float:
    calls, target = _calls(size), uuid4().hex
    with connect(broker_url(size)) as connection:
        producer = connection.create_session().create_producer(target)
        producer.send_many(BODIES)
        started = time.perf_counter()
        for _ in range(calls):
            producer.send_many(BODIES)
        seconds = time.perf_counter() - started
        _empty(connection, target, (calls + 1) * len(BODIES))
    return calls * len(BODIES) / seconds


def to_distant_classic(parameters: str, size: Size) -> float:
    """Run `by_send_many` in a process of its own, because other benchmarks fork and Java does not survive that."""
    port = bench_spring.delayed_port(3, bench_spring.classic().port)
    url = bench_spring.url_of("ours", "Classic", port).replace("set.alwaysSyncSend=true&", parameters)
    return float(subprocess.check_output([sys.executable, __file__, url, str(size.messages)]))


def _ratio(broker: str, url: BrokerUrl, target: float | None) -> Ratio:
    name = f"{broker}: 200 sends per call, to send_many"
    return Ratio(name=name, ours=partial(by_handler, url), theirs=partial(by_send_many, url), target=target, pairs=5)


RATIOS = (
    _ratio("RabbitMQ", lambda size: "embedded:" if size is QUICK else rabbitmq_url(), 0.6),
    # On Artemis, a handler's sends share a transaction, which `send_many` does not need. So this row has no target.
    _ratio("Artemis", lambda size: artemis_clients.ready(size, persistent=True).url, None),
    Ratio(
        name="Classic, 3 ms away: send_many, to unprotected asynchronous sends",
        ours=partial(to_distant_classic, ""),
        theirs=partial(to_distant_classic, "set.alwaysSyncSend=false&"),
        pairs=3,
    ),
)

if __name__ == "__main__":
    print(by_send_many(lambda _: sys.argv[1], Size(messages=int(sys.argv[2]))))
