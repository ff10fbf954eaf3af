"""Measures the time or memory of the operator's commands at ten times a usual size, against that size."""

from __future__ import annotations

import io
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, redirect_stdout
from pathlib import Path

from bench_pairs import BenchmarkSkipped, Ratio
from bench_parked import COMMAND_WITH_PEAK

from jmsclient import Message, Worker, connect
from jmsclient.cli.output import print_table
from jmsclient.exporters.journal import Journal
from jmsclient.history import Park, open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import KEY, ORIGINAL_DESTINATION, SERVICE
from jmsclient.message.envelope import encode

Q = "queue:///orders"
LARGE_BODY, SMALL_BODY = b"x" * 1_000_000, b"x" * 200
Scenario = Callable[[str, int], float]
"""Takes an empty folder and a number of messages, and returns the measurement."""


def _peak_megabytes(*words: str) -> float:
    if sys.platform != "linux":
        raise BenchmarkSkipped("peak memory is measured only on Linux")
    command = [sys.executable, "-c", COMMAND_WITH_PEAK, *words]
    result = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return int(result.stderr.split()[-1]) / 1024


def _history_with_parked(folder: str, number: int, body: bytes) -> str:
    envelope = encode(PlainContent(kind=MessageKind.BYTES, body=body, destination=Q))
    with open_history(url := f"sqlite:{folder}/history.db") as history:
        for start in range(0, number, 20):
            ids = map(str, range(start, min(start + 20, number)))
            history.exchange([Park(trigger=Q, id=id_, token="parker", envelope=envelope, reason="abandoned") for id_ in ids])
    return url


def list_parked(folder: str, number: int) -> float:
    return _peak_megabytes("in-doubt", "list", "--history", _history_with_parked(folder, number, LARGE_BODY))


def dead_letters(*words: str) -> Scenario:
    def measure(folder: str, number: int) -> float:
        with connect(url := f"embedded:?store={folder}/broker.db") as connection:  # holds the store, so that the command attaches
            for index in range(number):
                connection.send("failed", LARGE_BODY, properties={ORIGINAL_DESTINATION: Q, SERVICE: "default", KEY: f"A-{index}"})
            return _peak_megabytes("dead-letters", *words, "--queue", "failed", "--url", url)

    return measure


def requeue(folder: str, number: int) -> float:
    history = _history_with_parked(folder, number, SMALL_BODY)
    with connect(url := f"embedded:?store={folder}/broker.db"):
        words = ["in-doubt", "decide", "--all", "--requeue", "--yes", "--history", history, "--url", url]
        started = time.perf_counter()
        subprocess.run([sys.executable, "-m", "jmsclient", *words], capture_output=True, check=True)
        return time.perf_counter() - started


def check_journal(folder: str, number: int) -> float:
    journal = Journal(Path(folder, "journal"))
    worker = Worker(url := f"embedded:{Path(folder).name}", history="memory:")

    @worker.trigger(Q)
    def book(message: Message) -> None:
        pass

    with ExitStack() as stack:
        journal.start()
        stack.callback(journal.stop)
        connection = stack.enter_context(connect(url))
        stack.enter_context(worker)
        connection.create_session().create_producer(Q).send_many([SMALL_BODY] * number)
        deadline = time.monotonic() + 300
        while worker.triggers[Q].pipeline.counters.completed < number:
            assert time.monotonic() < deadline
            time.sleep(0.01)
    return _peak_megabytes("history", "check", str(journal.path))


def long_table(_: str, number: int) -> float:
    rows = [["orders", f"order-{index}", "abandoned", "2", "60 s", "1"] for index in range(number)]
    with redirect_stdout(io.StringIO()):
        started = time.perf_counter()
        print_table(("trigger", "id", "reason", "count", "age", "copies"), rows)
        return time.perf_counter() - started


def tenfold(what: str, scenario: Scenario, usual: int, unit: str, target: float | None) -> Ratio:
    """Compare `10 * usual` messages with `usual` messages. A smoke test scales both down."""

    def measure(number: int) -> float:
        with tempfile.TemporaryDirectory(prefix="bench-tools-") as folder:
            return scenario(folder, max(1, number))

    return Ratio(
        name=f"commands: {what}, {10 * usual:,} to {usual:,}",
        ours=lambda size: measure(10 * usual * size.few // 1000),
        theirs=lambda size: measure(usual * size.few // 1000),
        target=target,
        better="lower",
        unit=unit,
        pairs=1 if unit == "MB" else 3,
    )


RATIOS = (
    tenfold("memory of in-doubt list, messages of 1 MB", list_parked, 30, "MB", 2),
    tenfold("memory of dead-letters list, messages of 1 MB", dead_letters("list"), 30, "MB", 2),
    tenfold("memory of dead-letters retry KEY, messages of 1 MB", dead_letters("retry", "A-0"), 30, "MB", 2),
    tenfold("time of decide --requeue, messages", requeue, 1000, "s", 10),
    tenfold("memory of history check, messages", check_journal, 1000, "MB", 10),
    tenfold("time of a long table, rows", long_table, 2000, "s", None),
)
