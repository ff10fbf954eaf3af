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


def pause_after(lives: list[float]) -> list[float]:
    """Return the first delay after each loss, for connections with the given lifetimes that each reopen on the first attempt."""
    pauses, now, found = Backoff(ReconnectPolicy(initial_delay=1.0, max_delay=16.0), lambda: 1.0), 0.0, []
    for life in lives:
        pauses.opened(now)
        now += life
        pauses.lost(now)
        found.append(pauses.next())
        now += found[-1]
    return found


@pytest.mark.parametrize(
    ("lives", "found"),
    [
        ([0.1] * 7, [1, 2, 4, 8, 16, 16, 16]),
        ([100, 0.1, 9.9, 9.9], [1, 2, 4, 8]),
        ([0.1, MIN_STABLE_TIME, MIN_STABLE_TIME, 0.1], [1, 1, 1, 2]),
        # A stable connection lasts at least ten seconds and longer than the last delay.
        ([0.1, 0.1, 0.1, 0.1, 0.1, 16, 16.1, 0.1], [1, 2, 4, 8, 16, 16, 1, 2]),
    ],
)
def test_backoff_resets_only_after_stable_connection(lives: list[float], found: list[float]) -> None:
    assert pause_after(lives) == found


def test_second_loss_without_reopen_is_the_same_outage() -> None:
    pauses = Backoff(ReconnectPolicy(), lambda: 1.0)
    pauses.opened(0.0)
    assert [pauses.lost(100.0), pauses.lost(200.0)] == [True, False]


def test_backoff_grows_from_zero_initial_delay() -> None:
    assert list(ReconnectPolicy(attempts=4, initial_delay=0.0).delays(lambda: 1.0)) == [0.0, 0.1, 0.2, 0.4]


# -- connections and receivers --


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Record the delay before each reconnect attempt."""
    found: list[float] = []
    usual = Backoff.next

    def noted(self: Backoff) -> float:
        found.append(usual(self))
        return found[-1]

    monkeypatch.setattr(Backoff, "next", noted)
    return found


class Time(ManualClock):
    """A manual clock that can advance until a condition is true."""

    def pass_until(self, condition: Callable[[], object]) -> None:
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
def clock() -> Time:
    return Time()


@pytest.fixture
def connection(backend: ScriptedBackend, clock: Time) -> Iterator[Connection]:
    places = parse_failover_urls(f"failover:({backend.url})?{SETTINGS}", clock=clock)
    with connect_to(places, start=True, request_timeout=1000.0, options=ConnectionOptions()) as connection:
        yield connection


@pytest.fixture
def heard() -> Iterator[list[str]]:
    names: list[str] = []
    end = events.subscribe(lambda event: names.append(event.name) if event.area == "connection" else None)
    yield names
    end()


def test_flapping_connection_reconnects_with_growing_delays(
    backend: ScriptedBackend, connection: Connection, clock: Time, pauses: list[float], heard: list[str]
) -> None:
    """The delay must not reset after a connection that lasts only briefly."""
    link: Any = connection._core.transport
    consumer = connection.create_session().create_consumer("Q")

    def flap() -> None:
        backend.lose_link()
        wait_until(lambda: link.present is None)
        clock.pass_until(lambda: link.present is not None)

    longest = (1, 2, 4, 8, 16, 16, 16)
    for _ in longest:
        flap()
    assert all(most / 2 <= pause <= most for pause, most in zip(pauses, longest, strict=True)), pauses
    assert heard == ["link_lost", "link_back", "link_flapping"]
    clock.pass_until(lambda: heard[3:] == ["link_steady"])
    flap()
    assert pauses[-1] <= 1
    wait_until(lambda: heard[4:] == ["link_lost", "link_back"])
    backend.deliver("Q", "m")
    message = consumer.receive(5.0)
    assert message is not None


def test_attempt_count_resets_after_successful_reconnect(backend: ScriptedBackend, clock: Time) -> None:
    places = parse_failover_urls(f"failover:({backend.url})?{SETTINGS}&max_reconnect_attempts=2", clock=clock)
    with connect_to(places, start=True, request_timeout=1000.0, options=ConnectionOptions()) as connection:
        link: Any = connection._core.transport
        for _ in range(5):
            backend.lose_link()
            wait_until(lambda: link.present is None)
            clock.pass_until(lambda: link.present is not None)
        assert connection._core.failure is None


def test_flapping_receiver_reopens_with_growing_delays(
    backend: ScriptedBackend, connection: Connection, clock: Time, pauses: list[float], heard: list[str]
) -> None:
    """The same backoff applies if the connection stays up and the broker repeatedly closes one receiver."""
    consumer = connection.create_session().create_consumer("Q")
    linked: Any = consumer._core.intake._receiver

    def flap() -> None:
        backend.close_receivers(ConnectionLostError("closed for no good reason"))
        wait_until(lambda: linked.inner is None)
        clock.pass_until(lambda: linked.inner is not None)

    longest = (1, 2, 4, 8, 16, 16)
    for _ in longest:
        flap()
    assert all(most / 2 <= pause <= most for pause, most in zip(pauses, longest, strict=True)), pauses
    assert heard == ["receiver_lost"]
    clock.advance(16.1)
    flap()
    assert pauses[-1] <= 1
    assert heard == ["receiver_lost"] * 2


def test_close_does_not_wait_for_reconnect_delay(backend: ScriptedBackend, connection: Connection, clock: Time) -> None:
    link: Any = connection._core.transport
    for _ in range(3):
        backend.lose_link()
        wait_until(lambda: link.present is None)
        clock.pass_until(lambda: link.present is not None)
    backend.lose_link()
    wait_until(lambda: link.present is None)
    closer = threading.Thread(target=connection.close)
    closer.start()  # the manual clock does not advance
    closer.join(30.0)
    assert not closer.is_alive()
