"""`jmsclient demo`: shows that each flight departure is announced once or parked for review, even if the worker is killed.

The demo sends real flight departures to a durable embedded queue or to a broker. It runs the worker of `examples/departures` as a
subprocess, kills it three times with SIGKILL while handlers run, and restarts it. At the end it compares the announcements with the
departures. It uses only the public API and the command line.
"""

from __future__ import annotations

import csv
import json
import os
import random
import sqlite3
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
from rich.table import Table

from jmsclient import Message, connect
from jmsclient.cli.demo_console import damaged_departures, demo_console, wait_for_interrupt
from jmsclient.cli.output import echo
from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import DocumentHistory, open_history
from jmsclient.history.registry import without_secrets
from jmsclient.settings import CONFIG_VARIABLE, VARIABLES
from jmsclient.system.lifeline import StoppableProcess

KILL_COUNT = 3
DUPLICATE_EVERY = 3  # simulates an unreliable gateway that sends every third departure twice
TRIGGER = "departures"
TIME_LIMIT = 300.0
CONSOLE_RESTART_DELAY = 4.0
"""Seconds before a killed worker is restarted with `--console`, so that the user can watch its messages being requeued."""
RECEIVE_TIMEOUT = 1.0
"""Seconds to wait for a message from a remote broker before the queue counts as empty."""


@dataclass(frozen=True, slots=True)
class DemoEndpoints:
    """The broker URL, queue and error queue of one demo run.

    On a remote broker each run uses new queue names, because the broker may be shared or hold messages from an earlier run.
    """

    url: str
    queue: str
    error_queue: str
    receive_timeout: float

    @classmethod
    def choose(cls, broker: str | None, folder: Path, namespace: str) -> DemoEndpoints:
        if broker is None:
            return cls(f"embedded:departures?store={folder / 'shop.db'}", "queue:///departures", "queue:///DLQ", 0.0)
        queue = f"queue:///departures.{namespace.replace('-', '_')}"  # OpenMQ and IBM MQ allow no hyphen in a queue name
        return cls(broker, queue, f"{queue}.errors", RECEIVE_TIMEOUT)

    def environment(self) -> dict[str, str]:
        """Return the worker's settings as environment variables, because other users could read a password on its command line."""
        return {"DEPARTURES_BROKER": self.url, "DEPARTURES_QUEUE": self.queue, "DEPARTURES_ERRORS": self.error_queue}


@dataclass(frozen=True, slots=True)
class DemoResult:
    """The counts that the demo prints at the end.

    Each departure counts in exactly one of `announced_once`, `parked`, `announced_twice` and `lost`. A departure that was announced
    just before a kill and then parked counts as parked, and `parked_after_announcement` says how many of those there are.
    """

    departures: int
    messages: int
    new: int
    duplicate: int
    resolver_new: int
    resolver_duplicate: int
    parked: int
    parked_after_announcement: int
    announced_once: int
    announced_twice: int
    lost: int
    left_on_queue: int
    dead_lettered: int
    kills: int
    findings: int

    @property
    def outcome(self) -> str:
        """A one-line summary of how many of the demo's flight departures were announced, parked or lost."""
        summary = f"{self.announced_once:,} announced once, {self.parked:,} parked for review"
        problems = [
            f"{number:,} {label}" for number, label in ((self.announced_twice, "announced twice"), (self.lost, "lost")) if number
        ]
        return ", ".join([summary, *problems])

    @property
    def balanced(self) -> bool:
        """Whether every departure was announced exactly once or parked, and the final checks found no problem."""
        nothing_wrong = self.announced_twice == self.lost == self.left_on_queue == self.findings == 0
        return nothing_wrong and self.announced_once + self.parked == self.departures


def example_folder() -> Path:
    """Return the example's folder, which is next to the package in a checkout and inside the package in a wheel."""
    for folder in (
        Path(__file__).resolve().parents[2] / "examples" / "departures",
        Path(__file__).resolve().parents[1] / "examples" / "departures",
    ):
        if (folder / "departures.csv").is_file():
            return folder
    raise ConfigurationError("the demo's data (examples/departures) is not installed; run it from a checkout")


def read_departures(path: Path) -> list[dict[str, str]]:
    with path.open(newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file))


def departure_id(row: dict[str, str]) -> str:
    return f"{row['carrier']}{row['flight']}-{row['date']}-{row['origin']}"


def messages_to_send(rows: list[dict[str, str]], rng: random.Random) -> list[Message]:
    """Return one message per flight departure. A random third of them is repeated, each up to 100 positions after its original."""
    order = [(float(index), row) for index, row in enumerate(rows)]
    duplicates = rng.sample(order, len(rows) // DUPLICATE_EVERY)
    order += [(position + rng.uniform(0.5, 100.0), row) for position, row in duplicates]
    order.sort(key=lambda pair: pair[0])
    return [Message(dict(row), properties={"uuid": departure_id(row)}) for _, row in order]


def send_all(endpoints: DemoEndpoints, messages: list[Message]) -> None:
    with connect(endpoints.url) as connection:
        producer = connection.create_session().create_producer(endpoints.queue)
        for start in range(0, len(messages), 500):
            producer.send_many(messages[start : start + 500])


EXCLUDED_VARIABLES = {variable for key, variable in VARIABLES.items() if not key.startswith("password")}
"""The environment variables that the demo's worker does not inherit, so that it cannot take the port or socket of a real worker."""


class WorkerProcess(StoppableProcess):
    """A subprocess that runs the example's worker."""

    def __init__(self, folder: Path, settings: dict[str, str]) -> None:
        inherited = {name: value for name, value in os.environ.items() if name not in EXCLUDED_VARIABLES}
        environment = {**inherited, **settings, CONFIG_VARIABLE: os.devnull, "DEPARTURES_DIR": str(folder)}
        command = [sys.executable, "-m", "jmsclient", "run", "announcer:worker", "--app-dir", str(example_folder())]
        self._log = (folder / "worker.log").open("ab")
        super().__init__(command, environment, stdout=self._log, stderr=self._log)

    def shut_down(self, *, kill: bool = False) -> int:
        code = self.stop(30, kill=kill)
        self._log.close()
        return code


def last_line(log: Path) -> str:
    """Return the last line of the worker's log. Error messages quote it, because the log is deleted with the temporary folder."""
    lines = log.read_text(encoding="utf-8", errors="replace").split("\n")
    return next((line for line in reversed(lines) if line.strip()), "no output")


def run_until_finished(
    folder: Path, settings: dict[str, str], history: DocumentHistory, total: int, rng: random.Random, restart_delay: float
) -> int:
    """Run the worker until all messages are handled, killing and restarting it at three random points. Return the kill count."""
    kills = 0
    kill_points = sorted(rng.uniform(0.08 + 0.3 * part, 0.28 + 0.3 * part) for part in range(KILL_COUNT))
    worker = WorkerProcess(folder, settings)
    deadline = time.monotonic() + TIME_LIMIT
    quiet_since: float | None = None
    journal_size = 0
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    try:
        with Progress(*columns, console=Console(stderr=True)) as progress:
            bar = progress.add_task("announcing", total=total)
            while time.monotonic() < deadline:
                if worker.process.poll() is not None:
                    raise JmsClientError(f"the worker exited unexpectedly: {last_line(folder / 'worker.log')}")
                states = history.statistics()
                finished = states.get("completed", 0) + states.get("in_doubt", 0)
                in_flight = states.get("processing", 0)
                progress.update(bar, completed=finished, description=f"announcing (killed {kills} times)")
                if kills < KILL_COUNT and finished >= kill_points[kills] * total and in_flight:
                    worker.shut_down(kill=True)
                    kills += 1
                    time.sleep(restart_delay)
                    worker = WorkerProcess(folder, settings)
                if finished < total or in_flight:
                    quiet_since = None
                    time.sleep(0.02)
                    continue
                size = (folder / "journal.jsonl").stat().st_size
                if quiet_since is None or size != journal_size:
                    quiet_since = time.monotonic()
                    journal_size = size
                elif time.monotonic() - quiet_since > 1.5:
                    break
                time.sleep(0.05)
    finally:
        worker.shut_down()
    return kills


def drain_queue(endpoints: DemoEndpoints, queue: str) -> int:
    """Consume the messages that remain on a queue, and return their number."""
    with connect(endpoints.url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        count = 0
        while consumer.receive(endpoints.receive_timeout) is not None:
            count += 1
        return count


def classify_departure(announcements: int, *, is_parked: bool) -> str:
    """Return the one outcome under which a departure is counted: "twice", "parked", "once" or "lost"."""
    if announcements > 1:
        return "twice"
    if is_parked:
        return "parked"
    return "once" if announcements else "lost"


def reconcile(
    folder: Path, endpoints: DemoEndpoints, history: DocumentHistory, rows: list[dict[str, str]], messages: int, kills: int
) -> DemoResult:
    with closing(sqlite3.connect(folder / "ledger.db")) as ledger:
        announced = Counter(id for (id,) in ledger.execute("SELECT departure FROM announcements"))  # noqa: A001
    events: Counter[str] = Counter()
    for line in (folder / "journal.jsonl").read_text(encoding="utf-8", errors="replace").splitlines():
        with suppress(ValueError):  # a kill may have cut the line short
            entry = json.loads(line)
            events[entry["event"] + (f":{entry['answer']}" if entry.get("answer") else "")] += 1
    journal_check = JournalCheck()
    journal_check.read((folder / "journal.jsonl").read_text(encoding="utf-8", errors="replace").splitlines())
    parked = {item.id for item in history.in_doubt(TRIGGER)}
    unconsumed, dead_lettered = (drain_queue(endpoints, queue) for queue in (endpoints.queue, endpoints.error_queue))
    ids = [departure_id(row) for row in rows]
    outcomes = Counter(classify_departure(announced[id], is_parked=id in parked) for id in ids)  # noqa: A001
    return DemoResult(
        departures=len(rows),
        messages=messages,
        new=events["new"],
        duplicate=events["duplicate"],
        resolver_new=events["resolved:new"],
        resolver_duplicate=events["resolved:duplicate"],
        parked=outcomes["parked"],
        parked_after_announcement=sum(1 for id in parked if announced[id] == 1),  # noqa: A001
        announced_once=outcomes["once"],
        announced_twice=outcomes["twice"],
        lost=outcomes["lost"],
        left_on_queue=unconsumed,
        dead_lettered=dead_lettered,
        kills=kills,
        findings=len([item for item in journal_check.report().findings if item.certain]),
    )


def print_result(result: DemoResult, seconds: float) -> None:
    """Print the table of counts and the verdict."""
    table = Table(title=result.outcome, show_header=False)
    table.add_column()
    table.add_column(justify="right")
    rows = [
        ("departures", result.departures),
        ("messages sent (a third of the departures twice)", result.messages),
        ("worker killed", result.kills),
        ("New", result.new),
        ("Duplicate", result.duplicate),
        ("decided by the resolver: New", result.resolver_new),
        ("decided by the resolver: Duplicate", result.resolver_duplicate),
        ("parked as In Doubt: a person decides", result.parked),
        ("  of these, announced just before a kill", result.parked_after_announcement),
        ("announced exactly once", result.announced_once),
        ("announced twice", result.announced_twice),
        ("lost (neither announced nor parked)", result.lost),
        ("left on the queue", result.left_on_queue),
        ("on the error destination", result.dead_lettered),
        ("findings in the worker's journal", result.findings),
    ]
    for name, number in rows:
        table.add_row(name, str(number))
    console = Console()
    console.print(table)
    verdict = "the books balance" if result.balanced else "THE BOOKS DO NOT BALANCE"
    console.print(f"{verdict}, after {seconds:.1f} s")


def run_demo(*, seed: int | None, broker: str | None, history_url: str | None, keep: str | None, console: bool = False) -> int:
    """Run the demo, and return the exit code.

    Args:
        seed: The random seed, or None to choose one.
        broker: A broker URL, or None for the embedded broker.
        history_url: A history URL, or None for a SQLite file.
        keep: An empty or new folder in which to keep the demo's files.
        console: Whether to serve the web console.
    """
    seed = random.randrange(1_000_000) if seed is None else seed  # noqa: S311  # the seed is not used for security
    rng = random.Random(seed)  # noqa: S311  # the generator is not used for security
    started = time.monotonic()
    rows = read_departures(example_folder() / "departures.csv")
    with tempfile.TemporaryDirectory(prefix="departures-") as scratch:
        folder = Path(keep) if keep else Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        if any(folder.iterdir()):
            raise ConfigurationError(f"--keep {folder}: expected an empty or new folder; give another one")
        url = history_url or f"sqlite:{folder / 'history.db'}?may_forget=yes"  # the folder is temporary
        namespace = f"demo-{seed}-{os.getpid()}"
        endpoints = DemoEndpoints.choose(broker, folder, namespace)
        setup = f"broker {without_secrets(endpoints.url).partition(':')[0]}:, history {without_secrets(url).partition(':')[0]}:"
        echo(f"seed {seed}: {len(rows)} departures, {setup}, kills {KILL_COUNT}", err=True)
        with open_history(url, namespace=namespace) as history, ExitStack() as cleanup:
            settings = {**endpoints.environment(), "DEPARTURES_HISTORY": url, "DEPARTURES_NAMESPACE": namespace}
            if console:
                cleanup.enter_context(demo_console(endpoints.url, history, without_secrets(url), folder / "journal.jsonl"))
                settings |= {"DEPARTURES_BROKER": broker or f"{endpoints.url}&attach=yes", "DEPARTURES_SLOWNESS": "3"}
            messages = messages_to_send(rows, rng)
            send_all(endpoints, messages)
            kills = run_until_finished(folder, settings, history, len(rows), rng, CONSOLE_RESTART_DELAY if console else 0.0)
            result = reconcile(folder, endpoints, history, rows, len(messages), kills)
            print_result(result, time.monotonic() - started)
            if console:
                worker = WorkerProcess(folder, settings)
                cleanup.callback(worker.shut_down)
                send_all(endpoints, damaged_departures(rows))
                wait_for_interrupt(worker.process.wait)
        return 0 if result.balanced and result.kills == KILL_COUNT else 1
