"""Probes browsing, selectors, delayed delivery and transactions. Each is tried, because advertised support can be wrong."""

from __future__ import annotations

from typing import Final

from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, UnsupportedFeatureError
from jmsclient.transport.contract import ACCEPT, RELEASE
from jmsclient_amqp.probing.harness import LONG_WAIT, SHORT_WAIT, ProbeHarness, header_of
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations, consume_bodies, refused

_REFUSAL_ERRORS: Final = (ConfigurationError, ConnectionLostError, UnsupportedFeatureError)


def probe_browsing(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether browsing leaves messages on the queue."""
    sent = harness.send(2)
    try:
        with harness.open_receiver(kind="browse") as receiver:
            browsed = receiver.take(2, LONG_WAIT)
            receiver.settle(browsed, ACCEPT)  # this removes the messages if the broker treats the browser as a consumer
    except _REFUSAL_ERRORS as error:
        return {"browse": refused(error)}
    with harness.open_receiver() as receiver:
        remaining = receiver.take(2, LONG_WAIT)
        receiver.settle(remaining, ACCEPT)
    is_supported = len(browsed) == len(remaining) == len(sent)
    return {"browse": Observation(is_supported, f"{len(browsed)} of 2 messages shown, {len(remaining)} left on the queue")}


def probe_selectors(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether the broker actually applies a selector."""
    harness.send(2, properties=lambda number: {"colour": "red" if number else "blue"})
    try:
        with harness.open_receiver(selector="colour = 'red'") as receiver:
            arrivals = receiver.take(1, LONG_WAIT) + receiver.take(1, SHORT_WAIT)
            colours = [arrival.content.properties()["colour"] for arrival in arrivals]
    except _REFUSAL_ERRORS as error:
        return {"selectors": refused(error)}
    return {"selectors": Observation(colours == ["red"], f"selected red, received {' and '.join(map(str, colours)) or 'nothing'}")}


def probe_timing(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether the time to live counts down while a message waits, and whether delayed delivery works."""
    now = harness.clock.wall()
    harness.send(timestamp=now, expiration=now + 60.0)
    harness.clock.wakeup().wait(SHORT_WAIT * 1.2)
    with harness.open_receiver() as receiver:
        (message,) = receiver.take(1)
        ttl = header_of(message).ttl
        receiver.settle([message], ACCEPT)
    counts_down = ttl is not None and ttl < 60_000 - SHORT_WAIT * 1000
    observations = {
        "counts_down": Observation(
            counts_down, f"time left of 60 s after {SHORT_WAIT * 1.2:g} s: {'none' if ttl is None else f'{ttl / 1000:g} s'}"
        )
    }
    sent_at = harness.clock.monotonic()
    now = harness.clock.wall()
    try:
        harness.send(timestamp=now, delivery_time=now + SHORT_WAIT * 2)
    except JmsClientError as error:
        return observations | {"delayed_delivery": refused(error)}
    with harness.open_receiver() as receiver:
        arrivals = receiver.take(1, SHORT_WAIT * 2 + LONG_WAIT)
        elapsed = harness.clock.monotonic() - sent_at
        receiver.settle(arrivals, ACCEPT)
    return observations | {
        "delayed_delivery": Observation(
            bool(arrivals) and elapsed > SHORT_WAIT * 1.8, f"a delay of {SHORT_WAIT * 2:g} s took {elapsed:.1f} s"
        )
    }


def probe_transactions(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether a rollback undoes sends and accepts, and whether a commit applies them."""
    try:
        session = harness.transport.open_session(transacted=True, deadline=harness.deadline())
        harness.send(session=session)
        session.rollback(redelivery_delay=0.0, deadline=harness.deadline())
        committed = harness.send(session=session)
        with harness.open_receiver() as receiver:
            uncommitted = receiver.take(1, SHORT_WAIT / 4)
            receiver.settle(uncommitted, RELEASE)
        session.commit(harness.deadline())
        session.close(harness.deadline())
        with harness.open_receiver(transacted=True) as receiver:
            arrivals = receiver.take(1, LONG_WAIT) + receiver.take(1, SHORT_WAIT / 2)
            receiver.settle(arrivals, ACCEPT)
            receiver.session.rollback(redelivery_delay=0.0, deadline=harness.deadline())
    except JmsClientError as error:
        harness.reconnect()  # some brokers refuse transactions by closing the connection
        return {"transactions": refused(error)}
    works = not uncommitted and [arrival.content.body() for arrival in arrivals] == committed == consume_bodies(harness, 1)
    return {"transactions": Observation(works, "rollback and commit worked" if works else "a rollback or a commit had no effect")}
