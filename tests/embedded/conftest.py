"""Fixtures for the embedded broker's tests: a separate broker per test, clients, a manual clock and recorded events."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Connection
from jmsclient import connect as connect_public
from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.events import Event, subscribe
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock
from jmsclient.transport.registry import parse_url
from tests.support.embedded.client import Client, Connect
from tests.support.embedded.invariants import check
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT


@pytest.fixture
def url() -> str:
    """Return the URL of an in-memory broker that only this test uses."""
    return f"embedded:test-{secrets.token_hex(6)}"


@pytest.fixture
def connect(url: str) -> Iterator[Connect]:
    """Yield a client factory. At teardown, check the invariants of each broker and close it."""
    clients: list[Client] = []

    def create_client(target: str = url, clock: Clock = SYSTEM_CLOCK, **settings: Any) -> Client:
        clients.append(Client(target, clock, **settings))
        return clients[-1]

    yield create_client
    for broker in {client.broker for client in clients}:
        if not broker.ended:
            check(broker)
            close_broker(broker)


@pytest.fixture
def client(connect: Connect) -> Client:
    return connect()


@pytest.fixture
def connection(url: str, client: Client) -> Iterator[Connection]:
    """Yield a connection of the public API to the broker of `client`."""
    with connect_public(url) as connection:
        yield connection


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def timed_client(connect: Connect, clock: ManualClock, url: str) -> Client:
    """Return a client of a broker that runs on the manual `clock`."""
    return connect(url, clock)


@pytest.fixture
def timed_connection(url: str, timed_client: Client, clock: ManualClock) -> Iterator[Connection]:
    """Yield a connection of the public API to the broker of `timed_client`."""
    endpoint = replace(parse_url(url), clock=clock)
    with connect_to(endpoint, start=True, request_timeout=TIMEOUT, options=ConnectionOptions()) as connection:
        yield connection


@pytest.fixture
def events() -> Iterator[list[Event]]:
    """Yield a list that collects the embedded broker's events during the test."""
    received: list[Event] = []
    unsubscribe = subscribe(lambda event: received.append(event) if event.area == "embedded" else None)
    yield received
    unsubscribe()
