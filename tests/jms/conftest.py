"""Fixtures that run each test on two backends: the scripted backend, which delivers on its own thread, and the embedded broker."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Connection, MessageConsumer, connect
from jmsclient.buffer.intake import Intake
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.transport.registry import parse_url
from tests.support.jms import counter_mismatch
from tests.support.waiting import wait_until


@pytest.fixture(params=["embedded", "scripted"])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide the URL of a new broker for each test."""
    if request.param == "embedded":
        yield f"embedded:test-{secrets.token_hex(8)}"
    else:
        with ScriptedBackend() as backend:
            yield backend.url


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with connect(url, request_timeout=10.0) as connection:
        yield connection


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def clocked_connection(url: str, clock: ManualClock) -> Iterator[Connection]:
    """Provide a connection that uses the manual clock.

    The `put` and `remaining_messages` fixtures then use this connection too, because an embedded broker has only one clock.
    """
    endpoint = replace(parse_url(url), clock=clock)
    with connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()) as clocked_connection:
        yield clocked_connection


@pytest.fixture
def other(url: str, connection: Connection) -> Iterator[Connection]:
    """Provide a second connection to the same broker."""
    with connect(url, request_timeout=10.0) as other:
        yield other


@pytest.fixture
def put(request: pytest.FixtureRequest) -> Callable[..., list[str]]:
    """Return a function that sends text messages to a queue from a separate session."""

    connection: Connection = request.getfixturevalue(
        "clocked_connection" if "clocked_connection" in request.fixturenames else "connection"
    )

    def put(*texts: str, queue: str = "Q", persistent: bool = True) -> list[str]:
        with connection.create_session() as session:
            return session.create_producer(queue, persistent=persistent).send_many(texts)

    return put


@pytest.fixture
def remaining_messages(request: pytest.FixtureRequest) -> Callable[..., list[tuple[str | None, int]]]:
    """Return a function that consumes a queue and returns the text and delivery count of each message."""

    uses_manual_clock = (
        "clocked_connection" in request.fixturenames
    )  # a manual clock never reaches a timeout, so poll without waiting
    connection: Connection = request.getfixturevalue("clocked_connection" if uses_manual_clock else "connection")

    def remaining_messages(queue: str = "Q", wait: float = 0.0 if uses_manual_clock else 0.3) -> list[tuple[str | None, int]]:
        messages = []
        with connection.create_session() as session, session.create_consumer(queue) as consumer:
            while (message := consumer.receive(wait)) is not None:
                messages.append((message.text, message.delivery_count))
        return messages

    return remaining_messages


@pytest.fixture(autouse=True)
def _every_consumer_balances(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Check after each test that the counters of every consumer add up (RA-26)."""
    intakes: list[Intake] = []
    original_init = Intake.__init__

    def recorded(self: Intake, *arguments: Any, **options: Any) -> None:
        original_init(self, *arguments, **options)
        intakes.append(self)

    monkeypatch.setattr(Intake, "__init__", recorded)
    yield
    for intake in intakes:
        wait_until(lambda intake=intake: not counter_mismatch(intake), message=lambda intake=intake: counter_mismatch(intake))


@pytest.fixture
def balanced() -> Callable[[MessageConsumer], bool]:
    """Return a function that checks whether a consumer's counters account for every fetched message (RA-26)."""

    return lambda consumer: not counter_mismatch(consumer._core.intake)
