"""Fixtures for the tests of `jmsclient.testing`: a connected `ScriptedBackend` and a private `Jms`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from jmsclient.destination import Queue
from jmsclient.testing import Jms
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.transport.contract import Arrival, Receiver, ReceiverSpec, Transport
from jmsclient.transport.registry import find_backend, parse_url


class Recorder:
    """Records the calls that it receives as a sink or as a transport listener."""

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self.closings: list[Exception | None] = []
        self.losses: list[Exception] = []

    def delivered(self, batch: list[Arrival]) -> None:
        self.arrivals.extend(batch)

    def recall(self) -> None:
        """Do nothing, because the tests settle this sink's messages."""

    def closed(self, error: Exception | None) -> None:
        self.closings.append(error)

    def lost(self, error: Exception) -> None:
        self.losses.append(error)

    @property
    def bodies(self) -> list[object]:
        return [arrival.content.body() for arrival in self.arrivals]


class Bench:
    """A `ScriptedBackend` with one connected transport and one session."""

    def __init__(self, backend: ScriptedBackend) -> None:
        self.backend = backend
        self.listener = Recorder()
        self.connect()

    def connect(self, *, transacted: bool = False) -> None:
        """Replace the transport and the session with new ones."""
        backend = self.backend
        self.transport: Transport = find_backend(backend.scheme).connect(parse_url(backend.url), self.listener, deadline=None)
        self.session = self.transport.open_session(transacted=transacted, deadline=None)

    def receiver(self, name: str = "Q") -> tuple[Receiver, Recorder]:
        sink = Recorder()
        return self.session.open_receiver(ReceiverSpec(destination=Queue(name)), sink, None), sink


@pytest.fixture
def bench(request: pytest.FixtureRequest) -> Iterator[Bench]:
    """Yield a bench. An indirect parameter names the capabilities that differ from the default ones."""
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, **getattr(request, "param", {}))) as backend:
        bench = Bench(backend)
        yield bench
        bench.transport.close(None)
        assert not backend.violations


@pytest.fixture
def private_jms() -> Iterator[Jms]:
    with Jms() as jms:
        yield jms
