"""Replicas of one trigger on the embedded broker, whose election runs on a clock that the tests move."""

import secrets
from contextlib import ExitStack
from dataclasses import replace

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.ids import LEASE_TRIGGER
from jmsclient.history.memory import MemoryHistory
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing.fixture.fast_forward_clock import FastForwardClock
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.worker.worker import config_of
from jmsclient_embedded.local.transport import EmbeddedTransport
from tests.support.waiting import TIMEOUT, wait_until


class SharedHistory(MemoryHistory):
    """A history that counts the calls for leases, and refuses them while `is_down`."""

    def __init__(self, clock):
        super().__init__(clock=clock)
        self.durable = True
        self.is_down = False
        self.lease_calls = []

    def _note(self, trigger, size):
        if trigger == LEASE_TRIGGER:
            self.lease_calls.append(size)
            if self.is_down:
                raise HistoryUnavailableError("switched off")

    def exchange(self, commands):
        if commands:
            self._note(commands[0].trigger, len(commands))
        return super().exchange(commands)

    def lookup_many(self, trigger, ids):
        self._note(trigger, len(ids := list(ids)))
        return super().lookup_many(trigger, ids)


class Deployment(ExitStack):
    def __init__(self):
        super().__init__()
        self.clock = FastForwardClock()
        self.history = SharedHistory(self.clock)
        self.callback(self.history.close)
        self.url = f"embedded:{secrets.token_hex(4)}"
        self.connection = self.connect(self.url)
        self.workers = {}
        self.runs = []

    def connect(self, url):
        """Create the embedded broker at `url`, which ends with its last connection, and connect to it."""
        urls = parse_failover_urls(f"{url}?private=yes", clock=self.clock)
        return self.enter_context(connect_to(urls, start=True, request_timeout=TIMEOUT, options=ConnectionOptions()))

    def start(self, name, handler=None, *, url=None, source="orders", names=("book",), **settings):
        """Start a replica with a trigger for each of `names`, and return the first."""
        worker = self.workers[name] = Worker(url or self.url, history=self.history)
        config_of(worker).clock = self.clock

        def book(order: str):
            if handler is not None:
                handler(int(order))
            self.runs.append((name, int(order)))

        for trigger in names:
            worker.trigger(source, **{"name": trigger, "order_by": "customer", "concurrency": 4, **settings})(book)
        self.enter_context(worker)
        return worker.triggers[names[0]]

    def send(self, numbers, destination="orders", connection=None, **properties):
        for number in numbers:
            (connection or self.connection).send(destination, str(number), properties={"customer": "Ada", **properties})

    def consumers(self):
        return self.connection.administration.statistics("orders").consumers_current

    def run_until(self, condition):
        """Let time pass until the condition holds, in steps in which each replica can take its turn."""
        wait_until(lambda: condition() or self.clock.skip_to_next_deadline(0.25, 0.0) < 0, message=lambda: self.runs)

    def run_for(self, seconds):
        end = self.clock.monotonic() + seconds
        self.run_until(lambda: self.clock.monotonic() >= end)


def ignore(order: str):
    pass


def replica_of(trigger):
    return trigger._lanes[0].replica


def describe_sources(monkeypatch, **changes):
    """Make the embedded broker report these facts about every source."""
    original = EmbeddedTransport.source_status
    monkeypatch.setattr(EmbeddedTransport, "source_status", lambda *arguments: replace(original(*arguments), **changes))
