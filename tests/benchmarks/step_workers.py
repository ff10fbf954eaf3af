"""Measures a worker whose handler takes empty steps, on whichever release is imported. It reads one JSON job per line."""

from __future__ import annotations

import json
import os
import resource
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from itertools import count
from uuid import uuid4

import jmsclient
from jmsclient import Delivery, Message, Worker
from jmsclient.history import open_history

_DATA_SEGMENTS_OUT, _BYTES_ACKED = 156, 120  # offsets in Linux's `tcp_info`


def meters() -> dict[str, float]:
    """Return the process's clocks and counters. Each TCP segment with data counts as a round trip."""
    segments = sent = 0
    for name in os.listdir("/proc/self/fd") if sys.platform == "linux" else ():
        with suppress(OSError, struct.error):
            if not os.readlink(f"/proc/self/fd/{name}").startswith("socket:"):
                continue
            with socket.fromfd(int(name), socket.AF_INET, socket.SOCK_STREAM) as copy:
                info = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 160)
            segments += struct.unpack_from("I", info, _DATA_SEGMENTS_OUT)[0]
            sent += struct.unpack_from("Q", info, _BYTES_ACKED)[0]
    switches = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
    return {"seconds": time.perf_counter(), "cpu": time.process_time(), "switches": switches, "trips": segments, "bytes": sent}


def compute(ended: threading.Event) -> None:
    while not ended.is_set():
        sum(range(100))


def run(
    url: str,
    number: int,
    handlers: int = 1,
    steps: int = 1,
    result_bytes: int = 0,
    *,
    is_async: bool = False,
    is_busy: bool = False,
) -> dict[str, float]:
    """Handle `number` messages after a warm-up, and return the meters per message. `is_busy` adds a thread that computes."""
    warm_up = min(number, 2 * handlers + 10)
    result, names = "x" * result_bytes or None, [f"step-{index}" for index in range(steps)]
    calls, handled, marks, ended = count(), count(1), [], threading.Event()

    def effect() -> str | None:
        next(calls)
        return result

    async def async_effect() -> str | None:
        return effect()

    def note() -> None:
        if (position := next(handled)) in (warm_up, warm_up + number):
            marks.append(meters())
        if position == warm_up + number:
            ended.set()

    def plain(message: Message, delivery: Delivery) -> None:
        for name in names:
            delivery.once(name, effect)
        note()

    async def awaiting(message: Message, delivery: Delivery) -> None:
        for name in names:
            await delivery.once(name, async_effect)
        note()

    broker_url, total = f"embedded:{uuid4().hex}", warm_up + number
    with open_history(url, namespace=uuid4().hex[:8]) as history, jmsclient.connect(broker_url) as broker:
        producer = broker.create_session().create_producer("orders", persistent=False)
        producer.send_many([Message("x" * 100, properties={"uuid": str(index)}) for index in range(total)])
        worker = Worker(broker_url, history=history)
        worker.trigger("orders", prefetch=1000, concurrency=handlers)(awaiting if is_async else plain)
        with worker:
            if is_busy:
                threading.Thread(target=compute, args=(ended,), daemon=True).start()
            assert ended.wait(300), "the messages were not handled"
    assert next(calls) == total * steps, "a step was skipped or repeated"
    return {name: (marks[1][name] - before) / number for name, before in marks[0].items()}


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(run(**json.loads(line))), flush=True)
