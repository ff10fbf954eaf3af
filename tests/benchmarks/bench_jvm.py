"""The JVM backend against the same Java client alone: Artemis core without client prefetch, and a commit per message.
Read ahead is compared with that client's normal prefetch and AUTO_ACKNOWLEDGE.

Run as a program, this file is the Python client. It has its own process, because other benchmarks fork.
"""

from __future__ import annotations

import atexit
import subprocess
import sys
import threading
import time
from functools import cache, partial
from pathlib import Path

from artemis_setup import CLIENT, broker, java, new_queue, pinned_to
from bench_pairs import BenchmarkSkipped, Ratio, Size, run_in_thread

import jmsclient
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.brokers.launching import NotAvailable

READ_AHEAD = "READ_AHEAD"
"""A pseudo acknowledge mode: AUTO with `readAheadAllowed=YES`."""


def core_url() -> str:
    return f"tcp://127.0.0.1:{broker().port}?consumerWindowSize=0"


def filled_queue(count: int) -> str:
    queue = new_queue()
    java().run("send", "core", core_url(), queue, count, 100)
    return queue


@cache
def client(port: int) -> subprocess.Popen[str]:
    try:
        command = [sys.executable, __file__, f"artemis://127.0.0.1:{port}?classpath={fetch(ARTEMIS_CLIENT)}"]
    except NotAvailable as reason:
        raise BenchmarkSkipped(str(reason)) from reason
    with pinned_to(CLIENT):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    atexit.register(process.kill)
    return process


def run_client(mode: str, count: int, switch_interval: float = 0) -> float:
    process = client(broker().port)
    print(mode, filled_queue(count), count, switch_interval, file=process.stdin, flush=True)
    return float(process.stdout.readline())


def run_java(count: int) -> float:
    return (count - 1) / java().run("receive", "core", "tx", core_url(), filled_queue(count), count)[0]


@cache
def warm_up(size: Size) -> None:
    run_java(size.messages // 2)
    run_client("AUTO", size.messages // 2)


def ours(mode: str, size: Size) -> float:
    warm_up(size)
    return run_client(mode, size.messages // 10)


def theirs(size: Size) -> float:
    return run_java(size.messages // 10)


def java_with_prefetch(size: Size) -> float:
    url = f"tcp://127.0.0.1:{broker().port}"
    return (size.messages - 1) / java().run("receive", "core", "auto", url, filled_queue(size.messages), size.messages)[0]


@cache
def warm_up_read_ahead(size: Size) -> None:
    for _ in range(2):
        java_with_prefetch(size)
        run_client(READ_AHEAD, size.messages)


def read_ahead(size: Size) -> float:
    warm_up_read_ahead(size)
    return run_client(READ_AHEAD, size.messages)


def read_ahead_beside_a_busy_thread(size: Size) -> float:
    warm_up_read_ahead(size)
    return run_client(READ_AHEAD, size.messages // 2, 0.005)


def beside_a_busy_thread(switch_interval: float, size: Size) -> float:
    warm_up(size)
    return run_client("AUTO", 100, switch_interval)


def memory_growth(mode: str, size: Size) -> float:
    (warm_up_read_ahead if mode == READ_AHEAD else warm_up)(size)
    status = Path(f"/proc/{client(broker().port).pid}/statm")
    before = int(status.read_text().split()[1])
    run_client(mode, size.messages * 4)
    return int(status.read_text().split()[1]) / before


RATIOS = (
    *(
        Ratio(name=f"Artemis, JVM backend: {mode}, to Java alone", ours=partial(ours, mode), theirs=theirs, target=0.4)
        for mode in ("AUTO", "TRANSACTED")
    ),
    *(
        Ratio(
            name=f"Artemis, JVM backend: messages/s beside a CPU-bound thread, switch interval {interval:g} s",
            ours=partial(beside_a_busy_thread, interval),
            pairs=1,
        )
        for interval in (0.005, 0.0002)
    ),
    Ratio(name="Artemis, JVM read ahead: to Java alone with prefetch", ours=read_ahead, theirs=java_with_prefetch, target=0.35),
    Ratio(
        name="Artemis, JVM read ahead: beside a CPU-bound thread, to a commit per message",
        ours=read_ahead_beside_a_busy_thread,
        theirs=partial(beside_a_busy_thread, 0.005),
        target=100,
        pairs=3,
    ),
    *(
        Ratio(
            name=f"Artemis, JVM {subject}: after 200,000 messages, to before",
            ours=partial(memory_growth, mode),
            target=1.15,
            better="lower",
            unit="",
            pairs=1,
        )
        for subject, mode in (("memory", "AUTO"), ("read ahead memory", READ_AHEAD))
    ),
)


def receive(connection: jmsclient.Connection, mode: str, queue: str, count: int) -> float:
    if mode == READ_AHEAD:
        mode, queue = "AUTO", f"queue:///{queue}?readAheadAllowed=YES"
    with connection.create_session(jmsclient.AcknowledgeMode[mode]) as session:
        consumer = session.create_consumer(queue)
        consumer.receive(30)
        start = time.perf_counter()
        for _ in range(count - 1):
            message = consumer.receive(30)
            assert message.message_id
            assert message.body
            if session.transacted:
                session.commit()
        return (count - 1) / (time.perf_counter() - start)


def compute(done: threading.Event) -> None:
    while not done.is_set():
        sum(range(100))


def serve(url: str) -> None:
    default_interval = sys.getswitchinterval()
    with jmsclient.connect(url) as connection:
        for mode, queue, count, interval in map(str.split, sys.stdin):
            done = threading.Event()
            sys.setswitchinterval(float(interval) or default_interval)
            if float(interval):
                threading.Thread(target=compute, args=(done,), daemon=True).start()
            print(run_in_thread(partial(receive, connection, mode, queue, int(count))), flush=True)
            done.set()


if __name__ == "__main__":
    serve(sys.argv[1])
