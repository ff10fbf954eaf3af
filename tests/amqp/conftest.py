"""Fixtures for the AMQP tests: a scripted peer, real brokers, proxies and transport clients."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient_amqp.administration.queue_check import QueueCheck
from tests.support.amqp.frame_monitor import Wiretap
from tests.support.amqp.peer import Peer
from tests.support.amqp.transport import Client
from tests.support.brokers.proxy import Proxy


@pytest.fixture(autouse=True)
def wiretap(request: pytest.FixtureRequest) -> Iterator[Wiretap | None]:
    """Check the frames that the client writes in the tests of the engine and the links, and in those with a scripted peer."""
    is_watched = request.path.parent.name in ("engine", "links") or "peer" in request.fixturenames
    if not is_watched or request.node.get_closest_marker("real"):
        yield None
        return
    with pytest.MonkeyPatch.context() as monkeypatch:
        yield (wiretap := Wiretap(monkeypatch))
    assert wiretap.violations()[:5] == [], "the client broke a rule of AMQP 1.0"


@pytest.fixture(params=["artemis", "broker_j", "classic", "rabbitmq", "rabbitmq4"], scope="module")
def url(request: pytest.FixtureRequest) -> str:
    """The URL of each real broker in turn."""
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def connection(url: str) -> Iterator[jmsclient.Connection]:
    with jmsclient.connect(url) as connection:
        yield connection


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> Iterator[Peer]:
    # Tests script every link, so leave out the browser with which a sender checks its queue on Artemis.
    monkeypatch.setattr(QueueCheck, "attach_sender", lambda _, session, sender, destination, deadline: sender.open(deadline))
    with Peer() as peer:
        peer.product = "apache-activemq-artemis"  # the profile with the most features
        peer.offers = ("DELAYED_DELIVERY", "SHARED-SUBS")
        yield peer


@pytest.fixture
def start_proxy() -> Iterator[Callable[[str], Proxy]]:
    """A function that starts a proxy in front of the broker with the given URL."""
    with contextlib.ExitStack() as stack:
        yield lambda url: stack.enter_context(Proxy(url))


@pytest.fixture
def connect_to(connect: Callable[..., Client]) -> Callable[..., Client]:
    """An alias of the `connect` fixture, for tests that use that name for something else."""
    return connect


@pytest.fixture
def connect() -> Iterator[Callable[..., Client]]:
    """A function that creates a `Client`. Each client is closed after the test."""
    clients: list[Client] = []

    def create(url: str, **options: Any) -> Client:
        clients.append(Client(url, **options))
        return clients[-1]

    yield create
    for client in clients:
        client.transport.close(client.deadline(2.0))
