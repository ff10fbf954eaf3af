"""Connections and receivers that fail repeatedly: the reconnect delay grows, and only a few events are logged."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jmsclient import Connection, events
from jmsclient.errors import ConnectionLostError
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing.manual_clock import ManualClock
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.transport.failover import MIN_STABLE_TIME, Backoff, ReconnectPolicy
from jmsclient.transport.registry import parse_failover_urls
from tests.support.waiting import wait_until

SETTINGS = "initial_reconnect_delay=1&max_reconnect_delay=16"

# -- backoff delays, without a broker --


def delays_after(lifetimes: list[float]) -> list[float]:
    """Return the first delay after each loss, for connections with the given lifetimes that each reopen on the first attempt."""
    backoff, now, delays = Backoff(ReconnectPolicy(initial_delay=1.0, max_delay=16.0), lambda: 1.0), 0.0, []
    for life in lifetimes:
        backoff.opened(now)
        now += life
        backoff.lost(now)
        delays.append(backoff.next())
        now += delays[-1]
    return delays


@pytest.mark.parametrize(
    ("lifetimes", "expected"),
    [
        ([0.1] * 7, [1, 2, 4, 8, 16, 16, 16]),
        ([100, 0.1, 9.9, 9.9], [1, 2, 4, 8]),
        ([0.1, MIN_STABLE_TIME, MIN_STABLE_TIME, 0.1], [1, 1, 1, 2]),
        # A stable connection lasts at least ten seconds and longer than the last delay.
        ([0.1, 0.1, 0.1, 0.1, 0.1, 16, 16.1, 0.1], [1, 2, 4, 8, 16, 16, 1, 2]),
    ],
)
def test_backoff_resets_only_after_stable_connection(lifetimes: list[float], expected: list[float]) -> None:
    assert delays_after(lifetimes) == expected


def test_second_connection_loss_without_a_reconnect_counts_as_the_same_outage() -> None:
    backoff = Backoff(ReconnectPolicy(), lambda: 1.0)
    backoff.opened(0.0)
    assert [backoff.lost(100.0), backoff.lost(200.0)] == [True, False]


def test_backoff_grows_from_zero_initial_delay() -> None:
    assert list(ReconnectPolicy(attempts=4, initial_delay=0.0).delays(lambda: 1.0)) == [0.0, 0.1, 0.2, 0.4]


# -- connections and receivers --


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Record the delay before each reconnect attempt."""
    recorded: list[float] = []
    original = Backoff.next

    def recording_next(self: Backoff) -> float:
        recorded.append(original(self))
        return recorded[-1]

    monkeypatch.setattr(Backoff, "next", recording_next)
    return recorded


class SteppingClock(ManualClock):
    """A manual clock that can advance until a condition is true."""

    def advance_until(self, condition: Callable[[], object]) -> None:
        """Advance in small steps until the condition is true, because another thread may not have started its wait yet."""

        def passed() -> object:
            return condition() or self.advance(0.25)

        wait_until(passed)


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as backend:
        yield backend
        assert backend.violations == []


@pytest.fixture
def clock() -> SteppingClock:
    return SteppingClock()


@pytest.fixture
def connection(backend: ScriptedBackend, clock: SteppingClock) -> Iterator[Connection]:
    urls = parse_failover_urls(f"failover:({backend.url})?{SETTINGS}", clock=clock)
    with connect_to(urls, start=True, request_timeout=1000.0, options=ConnectionOptions()) as connection:
        yield connection


@pytest.fixture
def event_names() -> Iterator[list[str]]:
    names: list[str] = []
    unsubscribe = events.subscribe(lambda event: names.append(event.name) if event.area == "connection" else None)
    yield names
    unsubscribe()


@pytest.mark.slow
def test_flapping_connection_reconnects_with_growing_delays(
    backend: ScriptedBackend, connection: Connection, clock: SteppingClock, delays: list[float], event_names: list[str]
) -> None:
    """The delay must not reset after a connection that lasts only briefly."""
    transport: Any = connection._core.transport
    consumer = connection.create_session().create_consumer("Q")

    def flap() -> None:
        backend.lose_link()
        wait_until(lambda: transport.present is None)
        clock.advance_until(lambda: transport.present is not None)

    limits = (1, 2, 4, 8, 16, 16, 16)
    for _ in limits:
        flap()
    assert all(limit / 2 <= delay <= limit for delay, limit in zip(delays, limits, strict=True)), delays
    assert event_names == ["link_lost", "link_back", "link_flapping"]
    clock.advance_until(lambda: event_names[3:] == ["link_steady"])
    flap()
    assert delays[-1] <= 1
    wait_until(lambda: event_names[4:] == ["link_lost", "link_back"])
    backend.deliver("Q", "m")
    message = consumer.receive(5.0)
    assert message is not None


def test_attempt_count_resets_after_successful_reconnect(backend: ScriptedBackend, clock: SteppingClock) -> None:
    urls = parse_failover_urls(f"failover:({backend.url})?{SETTINGS}&max_reconnect_attempts=2", clock=clock)
    with connect_to(urls, start=True, request_timeout=1000.0, options=ConnectionOptions()) as connection:
        transport: Any = connection._core.transport
        for _ in range(5):
            backend.lose_link()
            wait_until(lambda: transport.present is None)
            clock.advance_until(lambda: transport.present is not None)
        assert connection._core.failure is None


def test_flapping_receiver_reopens_with_growing_delays(
    backend: ScriptedBackend, connection: Connection, clock: SteppingClock, delays: list[float], event_names: list[str]
) -> None:
    """The same backoff applies if the connection stays up and the broker repeatedly closes one receiver."""
    consumer = connection.create_session().create_consumer("Q")
    receiver: Any = consumer._core.intake._receiver

    def flap() -> None:
        backend.close_receivers(ConnectionLostError("closed for no good reason"))
        wait_until(lambda: receiver.inner is None)
        clock.advance_until(lambda: receiver.inner is not None)

    limits = (1, 2, 4, 8, 16, 16)
    for _ in limits:
        flap()
    assert all(limit / 2 <= delay <= limit for delay, limit in zip(delays, limits, strict=True)), delays
    assert event_names == ["receiver_lost"]
    clock.advance(16.1)
    flap()
    assert delays[-1] <= 1
    assert event_names == ["receiver_lost"] * 2


def test_close_does_not_wait_for_reconnect_delay(backend: ScriptedBackend, connection: Connection, clock: SteppingClock) -> None:
    transport: Any = connection._core.transport
    for _ in range(3):
        backend.lose_link()
        wait_until(lambda: transport.present is None)
        clock.advance_until(lambda: transport.present is not None)
    backend.lose_link()
    wait_until(lambda: transport.present is None)
    closer = threading.Thread(target=connection.close)
    closer.start()  # the manual clock does not advance
    closer.join(30.0)
    assert not closer.is_alive()
