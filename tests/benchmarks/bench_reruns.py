"""Measures lines, due lookups, listings and a batch's steps, each at two sizes, so that a cost that outgrows its job shows.

A rate is per message or key, so a ratio of 1 means that the cost grows in proportion.
"""

from __future__ import annotations

import json
import logging
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from http.client import HTTPConnection
from timeit import timeit
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit
from uuid import uuid4

from bench_console import TOKEN
from bench_pairs import BenchmarkSkipped, Ratio
from bench_parked import COMMAND_WITH_PEAK
from bench_sql import postgresql_url
from bench_trigger import redis_port

from jmsclient import Delivery, Done, Message, Worker, connect, console, resolved_by
from jmsclient.history import Complete, DocumentHistory, open_history
from jmsclient.history.commands import Park
from jmsclient.message.envelope import encode
from jmsclient.trigger.reruns.watch import RerunWatch
from jmsclient.web.server import HttpServer

TRIGGER = "ship"
Phases = dict[str, float]
"""The messages or keys per second in each phase of a scene."""


class Scene:
    """A trigger with a history and a broker of its own."""

    def __init__(self, url: str, history: DocumentHistory) -> None:
        self.url, self.history, self.broker = url, history, f"embedded:{uuid4().hex}"
        self.finished: list[int] = []

    def worker(self, handler: Callable[..., None], **settings: Any) -> Worker:
        worker = Worker(self.broker, history=self.history)
        worker.trigger("parcels", name=TRIGGER, in_doubt="run", **settings)(handler)
        return worker

    def send(self, numbers: range) -> None:
        with connect(self.broker) as connection:
            messages = [Message({"number": number}, properties={"uuid": f"parcel-{number}", "customer": "a"}) for number in numbers]
            connection.create_session().create_producer("parcels").send_many(messages)

    def park(self, handler: Callable[..., None], number: int) -> None:
        """Have a worker that reruns nothing park this number of messages."""
        self.send(range(number))
        with patch.object(RerunWatch, "poll", return_value=False), self.worker(handler, concurrency=16) as worker:
            until(lambda: worker.triggers[TRIGGER].pipeline.counters.parked == number)


@contextmanager
def scene(store: str) -> Iterator[Scene]:
    with tempfile.TemporaryDirectory() as folder, patch("logging.lastResort", logging.NullHandler()):
        if store == "SQLite":
            url = f"sqlite:{folder}/history.db"
        else:
            url = f"redis://127.0.0.1:{redis_port()}" if store == "Redis" else postgresql_url("off")
        with open_history(url, namespace=uuid4().hex) as history:
            history.trust()
            with connect((created := Scene(url, history)).broker):  # keeps the broker's messages between two workers
                yield created


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 280
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


@contextmanager
def timed(phases: Phases, phase: str, number: int) -> Iterator[None]:
    started = time.perf_counter()
    yield
    phases[phase] = number / (time.perf_counter() - started)


def time_out(number: int) -> None:
    raise TimeoutError(number)


def line(store: str, number: int) -> Phases:
    """Park the followers of one key, decide their head, and let them run. Then run as many new messages of that key."""
    phases: Phases = {}
    with scene(store) as at:

        def ship(parcel: dict, delivery: Delivery) -> None:
            if parcel["number"] == 0:
                delivery.once("book", time_out, 0)
            at.finished.append(parcel["number"])

        at.send(range(number + 1))
        with (worker := at.worker(ship, order_by="customer", concurrency=16)):
            with timed(phases, "parking", number):
                until(lambda: worker.triggers[TRIGGER].reruns.followers >= number)
            at.history.decide(TRIGGER, "parcel-0", "duplicate", by="bench")
            worker.triggers[TRIGGER].pipeline.poll_decided()
            with timed(phases, "draining", number):
                until(lambda: len(at.finished) == number)
        at.send(range(number + 1, 2 * number + 1))
        with at.worker(ship, order_by="customer", concurrency=16), timed(phases, "new", number):
            until(lambda: len(at.finished) == 2 * number)
        assert at.finished == list(range(1, 2 * number + 1))
    return phases


def lookups(store: str, number: int) -> Phases:
    """Park messages at a step with a lookup, and start another worker once all of them are due."""
    phases: Phases = {}
    book = resolved_by(lambda number: Done(None), after=1)(time_out)
    with scene(store) as at:

        def ship(parcel: dict, delivery: Delivery) -> None:
            delivery.once("book", book, parcel["number"])
            at.finished.append(parcel["number"])

        at.park(ship, number)
        time.sleep(1.1)
        with at.worker(ship, concurrency=16), timed(phases, "asking", number):
            until(lambda: len(at.finished) == number)
    return phases


def due_among_parked(store: str, number: int) -> float:
    """Return the seconds in which a new worker runs the only due message, which was parked after `number` that need a person."""
    book = resolved_by(lambda number: Done(None), after=1)(time_out)
    with scene(store) as at:

        def ship(parcel: dict, delivery: Delivery) -> None:
            delivery.once("book", book if parcel["number"] == number else time_out, parcel["number"])
            at.finished.append(parcel["number"])

        at.park(ship, number + 1)
        time.sleep(1.1)
        started = time.perf_counter()
        with at.worker(ship, concurrency=16):
            until(lambda: at.finished)
            return time.perf_counter() - started


def batch_steps(store: str, number: int) -> Phases:
    """Run one step for each message of a single batch, one after the other."""
    phases: Phases = {}
    with scene(store) as at:

        def ship(deliveries: list[Delivery]) -> None:
            at.finished += [delivery.once("book", len, "") for delivery in deliveries]

        at.send(range(number))
        with at.worker(ship, batch=number, batch_wait=5), timed(phases, "steps", number):
            until(lambda: len(at.finished) == number)
    return phases


def report(store: str, number: int) -> Phases:
    """Report on completed keys, and on as many without a record. `command MB` is the peak memory of `history show`."""
    if sys.platform != "linux":
        raise BenchmarkSkipped("peak memory is measured only on Linux")
    phases: Phases = {}
    with scene(store) as at:

        def ship(parcels: list[dict]) -> None:
            at.finished += [0] * len(parcels)

        at.send(range(number))
        with at.worker(ship, batch=500):
            until(lambda: len(at.finished) == number)
        keys = [f"parcel-{each}" for each in range(number)]
        with timed(phases, "report", number):
            assert {each.state for each in at.history.report(TRIGGER, keys)} == {"completed"}
        with timed(phases, "no record", number):
            at.history.report(TRIGGER, [f"lost-{each}" for each in range(number)])
        command = [sys.executable, "-c", COMMAND_WITH_PEAK, "history", "show", "--trigger", TRIGGER, "--format", "csv"]
        command += ["--history", at.url, "--namespace", at.history.namespace]
        with timed(phases, "command", number):
            result = subprocess.run(command, input="\n".join(keys), capture_output=True, text=True, check=True)
        phases["command MB"] = int(result.stderr.split()[-1]) / 1024
    return phases


def listing(store: str, number: int) -> Phases:
    """List completed keys with the command."""
    phases: Phases = {}
    with scene(store) as at:
        for start in range(0, number, 1000):
            keys = map(str, range(start, min(start + 1000, number)))
            at.history.exchange([Complete(trigger=TRIGGER, id=key, source="key", token="t") for key in keys])
        command = [sys.executable, "-m", "jmsclient", "history", "list", "--format", "csv"]
        command += ["--history", at.url, "--namespace", at.history.namespace]
        with timed(phases, "command", number):
            result = subprocess.run(command, capture_output=True, text=True, check=True)
        assert result.stdout.count("\n") == 1 + number
    return phases


def console_poll(store: str, number: int) -> Phases:
    """Poll the console for 100 shown rows of this many parked messages. The rate is in polls, so that a ratio of 1 is flat."""
    with scene(store) as at:
        park = partial(Park, trigger=TRIGGER, source="uuid", token="t", envelope=encode(Message("x").content), reason="abandoned")
        for start in range(0, number, 1000):
            at.history.exchange([park(id=f"parcel-{each}") for each in range(start, min(start + 1000, number))])
        keys = [f"parked:parcel-{each}:{TRIGGER}:uuid" for each in range(min(100, number))]
        body = json.dumps({"view": "in-doubt", "keys": keys}).encode()
        with (
            at.worker(lambda: None) as worker,
            closing(console(worker, tokens={"bench": TOKEN})) as application,
            HttpServer("0", application) as server,
            closing(HTTPConnection(urlsplit(server.url).netloc)) as page,
        ):

            def poll() -> None:
                page.request("POST", "/api/current", body, {"Authorization": f"Bearer {TOKEN}"})
                answer = json.load(page.getresponse())
                assert {row["state"] for row in answer["rows"].values()} == {"in_doubt"}, answer

            poll()
            return {"polling": 5 / timeit(poll, number=5)}


@cache
def measured(run: Callable[[str, int], Phases], store: str, number: int) -> Phases:
    """Run a scene once for all its rows."""
    return run(store, number)


def growth(store: str, what: str, run: Callable[[str, int], Phases], phase: str, thousands: int = 10) -> Ratio:
    """Compare the rate for so many thousands with that for a tenth."""
    return Ratio(
        name=f"{store}: {what}, {thousands},000 to {thousands * 100:,}",
        ours=lambda size: measured(run, store, max(20, size.many * thousands // 1000))[phase],
        theirs=lambda size: measured(run, store, max(2, size.many * thousands // 10_000))[phase],
        target=0.6,
        pairs=1,
    )


def ratios(store: str) -> tuple[Ratio, ...]:
    return (
        growth(store, "parking followers", line, "parking"),
        growth(store, "running followers", line, "draining"),
        growth(store, "due lookups", lookups, "asking"),
        growth(store, "steps in one batch", batch_steps, "steps", 1),
        growth(store, "report on completed keys", report, "report", 100),
        growth(store, "report on keys without a record", report, "no record", 100),
        growth(store, "history show", report, "command", 100),
        growth(store, "history list", listing, "command", 100),
        growth(store, "the console's poll among parked messages", console_poll, "polling"),
        Ratio(
            name=f"{store}: memory of history show, 100,000 keys",
            ours=lambda size: measured(report, store, size.many // 10)["command MB"],
            better="lower",
            unit="MB",
            pairs=1,
        ),
        Ratio(
            name=f"{store}: a due rerun behind 10,000 messages that need a person",
            ours=lambda size: due_among_parked(store, size.many // 100),
            target=60,
            better="lower",
            unit="s",
            pairs=1,
        ),
    )


RATIOS = (*ratios("SQLite"), *ratios("PostgreSQL"), *ratios("Redis"))
