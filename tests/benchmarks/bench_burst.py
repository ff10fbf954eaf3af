"""Times a burst that follows a quiet spell, with and without read ahead, 20 ms from Artemis through its Java client.

A benchmark that drains a full queue does not show how long a trigger takes to regain its speed.
Run as a program, this file is the worker and the sender. It has its own process, because other benchmarks fork.
"""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from functools import partial

from artemis_setup import CLIENT, broker, new_queue, pinned_to
from bench_pairs import QUICK, BenchmarkSkipped, Ratio, Size
from bench_spring import delayed_port

import jmsclient
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.brokers.launching import NotAvailable

DELAY_MILLISECONDS = 20
BURST = 600
QUIET_SECONDS = 18
"""One message arrives in each of these seconds. The spell outlasts the idle timeout of the Java client's prefetch."""
TIMEOUT = 60


def burst_rate(size: Size, *, read_ahead: bool) -> float:
    port = broker().port
    try:
        urls = [
            f"artemis://127.0.0.1:{each}?classpath={fetch(ARTEMIS_CLIENT)}"
            for each in (port, delayed_port(DELAY_MILLISECONDS, port))
        ]
    except NotAvailable as reason:
        raise BenchmarkSkipped(str(reason)) from reason
    burst, quiet_seconds = (20, 1) if size == QUICK else (BURST, QUIET_SECONDS)
    command = [sys.executable, __file__, *urls, new_queue(), "YES" if read_ahead else "NO", str(burst), str(quiet_seconds)]
    with pinned_to(CLIENT):
        return float(subprocess.check_output(command))


RATIOS = (
    Ratio(
        name="Artemis, JVM burst after a quiet spell, 20 ms away: with read ahead, to without",
        ours=partial(burst_rate, read_ahead=True),
        theirs=partial(burst_rate, read_ahead=False),
        pairs=3,
        about={"messages": BURST},
    ),
)


def measure_burst(sender_url: str, worker_url: str, queue: str, read_ahead: str, burst: int, quiet_seconds: int) -> float:
    """Return the messages per second of the burst after the quiet spell."""
    handled = threading.Semaphore(0)
    worker = jmsclient.Worker(worker_url, history=None, options=jmsclient.WorkerOptions(request_timeout=TIMEOUT))

    @worker.trigger(f"{queue}?readAheadAllowed={read_ahead}")
    def show(price: str) -> None:
        handled.release()

    with jmsclient.connect(sender_url, request_timeout=TIMEOUT) as connection, worker:
        session = connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
        producer = session.create_producer(queue, persistent=False)

        def seconds_for(count: int) -> float:
            producer.send_many(["450"] * count)
            started = time.perf_counter()
            session.commit()  # releases all messages at once
            for _ in range(count):
                assert handled.acquire(timeout=TIMEOUT), "the trigger is stuck"
            return time.perf_counter() - started

        # The prefetch takes a few bursts to reach its size. Without read ahead, they would only make the run longer.
        for count in [burst] * 3 if read_ahead == "YES" else [burst // 10]:
            seconds_for(count)
        for _ in range(quiet_seconds):
            time.sleep(max(0, 1 - seconds_for(1)))
        return burst / seconds_for(burst)


if __name__ == "__main__":
    print(measure_burst(*sys.argv[1:5], *map(int, sys.argv[5:])))
