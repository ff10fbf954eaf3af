"""Runs the guide's trigger for shipments as two processes, and accounts for every shipment afterwards.

The code is the guide's own, except for the carrier's URL and shorter times. Nobody decides a message, resumes a trigger, or trusts
the history again.
"""

from __future__ import annotations

import json
import re
import secrets
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from itertools import count, pairwise
from pathlib import Path

import jmsclient
from jmsclient.history import open_history
from tests.scenarios.chaos.carrier import Carrier, Effect
from tests.support.brokers.launching import die_with_parent, free_port
from tests.support.brokers.proxy import Proxy
from tests.support.cli import environment
from tests.support.docs import guide_files

AFTER, CLIENT_TIMEOUT, TRIGGER_TIMEOUT, LEASE, MONITOR_INTERVAL = 20, 2, 8, 6, 2
PATHS = ("/labels", "/pickups")
TIMEOUT = 120.0
SCRAPE_INTERVAL = 2.0
_APP = """\
import shipments

from jmsclient import Worker

worker = Worker(name="parcels")
worker.include(shipments.router)
"""
_SETTINGS = f"""\
namespace = "parcels"
journal = "journal.jsonl"
triggers.shipments = {{{{ lease = {LEASE}, monitor_interval = {MONITOR_INTERVAL} }}}}

[destinations]
shipments.name = "{{prefix}}.shipments"
shipped.name = "{{prefix}}.shipped"
"shipments.failed".name = "{{prefix}}.failed"
"""


@dataclass(frozen=True, kw_only=True)
class Account:
    """The outcome of a scene."""

    shipments: int
    parked: int
    """The shipments that were ever parked in doubt."""
    followers: int
    """The shipments that ever waited behind a parked one."""
    left_for_a_person: int
    gauge: int
    """The highest value of `jmsclient_in_doubt_needing_person` in any scrape."""
    lost: int
    """The shipments that are neither in the history nor shipped with the references in the carrier's books."""
    repeated: int
    out_of_order: int
    dead_lettered: int
    sent_twice: int
    """The repeats of outgoing messages, which their `uuid` makes harmless."""
    seconds: float

    @property
    def is_safe(self) -> bool:
        return not (self.lost or self.repeated or self.out_of_order or self.dead_lettered)


@dataclass(frozen=True)
class ServiceProcess:
    process: subprocess.Popen[bytes]
    port: int
    log: Path


class ParcelService(ExitStack):
    """The carrier, the two processes and their sender, as a context manager. Logs go to `folder`.

    The processes use the broker at `url`, and reach `history_server` through `proxy`. The sender uses `amqp_url`.
    """

    def __init__(self, folder: Path, url: str, amqp_url: str, history_server, *, has_lookup: bool) -> None:
        super().__init__()
        self.history_server = history_server
        self._folder, self._url, self._amqp_url, self._has_lookup = folder, url, amqp_url, has_lookup
        self._prefix = f"chaos-{secrets.token_hex(4)}"
        self._token = secrets.token_hex(16)
        self._log_numbers = count()
        self._customers: list[str] = []
        """The customer of each shipment, by its id."""
        self._shipped: list[dict] = []
        self._gauges: list[float] = []
        self._processes: list[ServiceProcess] = []
        self._is_over = threading.Event()

    def __enter__(self) -> ParcelService:
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.carrier = self.enter_context(Carrier())
            self.proxy = self.enter_context(Proxy(self.history_server.url))
            self._write_service()
            with self._open_history() as history:
                history.trust()
            connection = self.enter_context(jmsclient.connect(self._amqp_url))
            self._session = connection.create_session()
            self._producer = self._session.create_producer(f"{self._prefix}.shipments")
            self._consumer = self._session.create_consumer(f"{self._prefix}.shipped")
            connection.start()
            self._processes = [self._start(), self._start()]
            scraper = threading.Thread(target=self._scrape_until_over, daemon=True)
            scraper.start()
            self.callback(scraper.join)
            self.callback(self._is_over.set)
            self.wait_for_work()
            self._started_at = time.monotonic()
            on_failure.pop_all()
        return self

    def send(self, customers: Iterable[str]) -> None:
        """Send one shipment for each entry."""
        first = len(self._customers)
        self._customers += customers
        bodies = [{"id": id_, "customer": name, "address": "1 Main Street"} for id_, name in enumerate(self._customers)]
        self._producer.send_many(map(jmsclient.Message, bodies[first:]))

    def wait_for_work(self) -> None:
        """Wait until both processes run, and a new customer's shipment has reached the carrier."""
        self.wait(lambda: all("replica_active" in self._scrape(each) for each in self._processes), "a process does not start")
        probe = len(self._customers)
        self.send([f"probe-{probe}"])
        self.wait(lambda: any(effect.request["id"] == probe for effect in self.carrier.effects()), "the service does not resume")

    def active(self) -> ServiceProcess:
        def find() -> ServiceProcess | None:
            return next((each for each in self._processes if self._scrape(each).get("replica_active")), None)

        return self.wait(find, "no replica is active")

    def kill_and_replace(self, victim: ServiceProcess) -> None:
        victim.process.kill()
        victim.process.wait()
        self._processes = [self._start() if each is victim else each for each in self._processes]

    def gauge(self) -> float:
        """Return the latest number of messages that need a person, as the alert computes it."""
        return max(self._scrape(each).get("in_doubt_needing_person", 0) for each in self._processes)

    def parked(self) -> dict[int, str]:
        """Return the reason of each shipment that is parked now."""
        with self._open_history() as history:
            return {int(parked.id): parked.reason for parked in history.in_doubt()}

    def unshipped(self) -> set[int]:
        while (message := self._consumer.receive(timeout=0.05)) is not None:
            self._shipped.append(message.get_body(dict))
        return set(range(len(self._customers))) - {shipped["id"] for shipped in self._shipped}

    def wait(self, condition: Callable[[], object], failure: str):
        deadline = time.monotonic() + TIMEOUT
        while not (result := condition()):
            assert all(each.process.poll() is None for each in self._processes), f"a process exited\n{self._output()}"
            assert time.monotonic() < deadline, f"{failure}\n{self._output()}"
            time.sleep(0.1)
        return result

    def wait_until_shipped(self) -> None:
        """Wait for all outgoing messages, or until none has arrived for `TIMEOUT` seconds."""
        remaining, progress_at = self.unshipped(), time.monotonic()
        while remaining and time.monotonic() < progress_at + TIMEOUT:
            time.sleep(0.5)
            if (unshipped := self.unshipped()) != remaining:
                remaining, progress_at = unshipped, time.monotonic()

    def finish(self) -> Account:
        """Stop the processes, and compare the carrier's books with the shipments and the outgoing messages."""
        assert self._gauges, "no scrape had the gauge"
        for each in self._processes:
            each.process.terminate()
        assert [each.process.wait(TIMEOUT) for each in self._processes] == [0, 0], self._output()
        self.unshipped()
        parked, effects = self.parked(), self.carrier.effects()
        dead_letters = self._session.create_consumer(f"{self._prefix}.failed")
        times_booked = Counter((effect.request["id"], effect.path) for effect in effects)
        first_copies = list(dict.fromkeys(shipped["id"] for shipped in self._shipped))
        reasons = self._reasons_ever()
        return Account(
            shipments=len(self._customers),
            parked=len({id_ for id_, reason in reasons if reason != "behind"}),
            followers=len({id_ for id_, reason in reasons if reason == "behind"}),
            left_for_a_person=sum(reason != "behind" for reason in parked.values()),
            gauge=int(max(self._gauges)),
            lost=len((self.unshipped() - parked.keys()) | _misreported(self._shipped, effects)),
            repeated=times_booked.total() - len(times_booked),
            out_of_order=self._swaps((effect.request["id"], PATHS.index(effect.path)) for effect in effects)
            + self._swaps((id_, 0) for id_ in first_copies),
            dead_lettered=sum(1 for _ in iter(lambda: dead_letters.receive(timeout=1), None)),
            sent_twice=len(self._shipped) - len(first_copies),
            seconds=time.monotonic() - self._started_at,
        )

    def _swaps(self, steps: Iterable[tuple[int, int]]) -> int:
        """Count the pairs of a shipment's id and a step's position that follow a later pair of their customer."""
        by_customer = defaultdict(list)
        for step in steps:
            by_customer[self._customers[step[0]]].append(step)
        return sum(later < earlier for each in by_customer.values() for earlier, later in pairwise(each))

    def _reasons_ever(self) -> set[tuple[str, str]]:
        lines = (self._folder / "journal.jsonl").read_text().splitlines()
        events = [json.loads(line) for line in lines if '"parked"' in line and line.endswith("}")]  # a kill can cut a line
        return {(event["id"], event["reason"]) for event in events if event["event"] == "parked"}

    def _write_service(self) -> None:
        decorator = f"@resolved_by(find, after={AFTER})\n" if self._has_lookup else ""
        edits = {
            "carrier.py": {
                "https://carrier.example.com": self.carrier.url,
                "timeout=5": f"timeout={CLIENT_TIMEOUT}",
                "@resolved_by(find, after=600)\n": decorator,
            },
            "shipments.py": {"timeout=25": f"timeout={TRIGGER_TIMEOUT}"},
        }
        for name, replacements in edits.items():
            text = guide_files()[name]
            for old, new in replacements.items():
                assert old in text, f"the guide's {name} does not contain {old!r}"
                text = text.replace(old, new)
            (self._folder / name).write_text(text)
        (self._folder / "app.py").write_text(_APP)
        (self._folder / "jmsclient.toml").write_text(_SETTINGS.format(prefix=self._prefix))

    def _open_history(self):
        return open_history(self.history_server.url, namespace="parcels")

    def _start(self) -> ServiceProcess:
        port, log = free_port(), self._folder / f"worker-{next(self._log_numbers)}.log"
        command = [*die_with_parent(), sys.executable, "-m", "jmsclient", "run", "app:worker", "--http", f"127.0.0.1:{port}"]
        variables = environment(
            JMSCLIENT_URL=self._url,
            JMSCLIENT_HISTORY=self.proxy.url,
            JMSCLIENT_METRICS_TOKENS=f"prometheus:{self._token}",
            JMSCLIENT_JVM_OPTIONS="-XX:TieredStopAtLevel=1",
            no_proxy="127.0.0.1",
        )
        with log.open("wb") as output:
            process = self.enter_context(subprocess.Popen(command, cwd=self._folder, env=variables, stdout=output, stderr=output))
        self.callback(process.kill)
        return ServiceProcess(process, port, log)

    def _scrape(self, process: ServiceProcess) -> dict[str, float]:
        """Return a process's metrics by name, or none if it does not answer. Record the gauge of messages that need a person."""
        metrics, connection = {}, HTTPConnection("127.0.0.1", process.port, timeout=5)
        with suppress(OSError, HTTPException):
            connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {self._token}"})
            samples = re.findall(r"^jmsclient_(\w+)\{.*\} (\S+)$", connection.getresponse().read().decode(), re.MULTILINE)
            metrics = {name: float(value) for name, value in samples}
        connection.close()
        if "in_doubt_needing_person" in metrics:
            self._gauges.append(metrics["in_doubt_needing_person"])
        return metrics

    def _scrape_until_over(self) -> None:
        while not self._is_over.wait(SCRAPE_INTERVAL):
            self.gauge()

    def _output(self) -> str:
        return "\n".join(f"{each.log}:\n{each.log.read_text()[-3000:]}" for each in self._processes)


def _misreported(messages: list[dict], effects: list[Effect]) -> set[int]:
    """Return the shipments whose outgoing message or pickup has a reference that the carrier did not issue for them."""
    issued = {(effect.request["id"], effect.reference, effect.request.get("label")) for effect in effects}
    return {
        shipped["id"]
        for shipped in messages
        if not {(shipped["id"], shipped["label"], None), (shipped["id"], shipped["pickup"], shipped["label"])} <= issued
    }
