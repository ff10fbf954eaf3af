"""Samples destination statistics, and keeps a ten-minute chart of them (OP-9, IF-15).

A broker may have thousands of destinations, and each needs a separate query. So only the triggers' destinations and error
destinations are always sampled. Other destinations are sampled in rotation while they are displayed. A value that the broker does
not report is None, never 0.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass, replace
from functools import partial, reduce
from typing import TypeVar, cast

from jmsclient.destination import Destination, TemporaryQueue, TemporaryTopic, parse_destination
from jmsclient.errors import ConnectionLostError, InvalidDestinationError, JmsClientError, RequestTimeoutError
from jmsclient.jms.connection import Connection, core_of
from jmsclient.operations.browse import can_hold_messages
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.text import Json, short_name
from jmsclient.operations.dead_letters import default_error_queues
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.worker.status import ProcessStatus

T = TypeVar("T")
CHART_POINTS, CHART_STEP = 30, 20.0
"""The number of points in a chart, and the seconds between two points."""
MAX_OTHER_DESTINATIONS = 20
"""The number of destinations without a trigger to display. It applies to those that the service uses, and again to the rest."""
OTHERS_PER_SAMPLE = 4
"""The number of destinations without a trigger to refresh per sample. It is small because the queries compete with the handlers."""
CACHE_TTL = 5.0
"""Seconds after which the destination list, a destination's row and an unused filter expire."""
SAMPLE_TIMEOUT = 1.5
"""Seconds after which a sample for a viewer starts no further query. The next sample begins with the remaining destinations."""
PAUSE_KINDS = ("consumption", "production", "insertion")
_STATISTICS_FIELDS = (
    "messages_current",
    "messages_at_least",
    "messages_pending",
    "messages_received",
    "consumers_current",
    "blocked_senders",
    *(f"{kind}_paused" for kind in PAUSE_KINDS),
)
_UNUSED = DestinationStatistics()
_PENDING_KINDS = [field.name for field in fields(PendingByKind)]


@dataclass(frozen=True, slots=True)
class _Sample:
    at: float
    received: int | None
    depth: int

    def rates_since(self, previous: _Sample | None) -> tuple[float | None, float | None]:
        """Return the incoming and outgoing messages per second, or None after a gap or a reset of the broker's counter."""
        if previous is None or previous.received is None or self.received is None:
            return None, None
        seconds = self.at - previous.at
        arrived = self.received - previous.received
        if arrived < 0 or not 0 < seconds <= 3 * CHART_STEP:
            return None, None
        return round(arrived / seconds, 1), round(max(0, arrived - self.depth + previous.depth) / seconds, 1)


class Chart:
    """The depth and message rates of one destination over time. The last point holds the current values."""

    def __init__(self) -> None:
        self._points: deque[tuple[float | None, ...]] = deque([(None, None, None)] * CHART_POINTS, CHART_POINTS)
        self._last: _Sample | None = None
        self._interval_start: _Sample | None = None

    def add(self, statistics: DestinationStatistics, now: float) -> Json:
        """Add a sample, and return the rates since the previous sample together with the chart."""
        last = self._last
        depth = (statistics.messages_current or 0) + (statistics.messages_pending or 0)
        sample = self._last = _Sample(now, statistics.messages_received, depth)
        if last is None or now // CHART_STEP > last.at // CHART_STEP:
            self._points.extend(
                [(None, None, None)] * (0 if last is None else min(CHART_POINTS, int(now // CHART_STEP - last.at // CHART_STEP)))
            )
            self._interval_start = last or sample
        self._points[-1] = (statistics.messages_current, *sample.rates_since(self._interval_start))
        rate_in, rate_out = sample.rates_since(last)
        series = dict(zip(("waiting", "in", "out"), zip(*self._points, strict=True), strict=True))
        return {"rate_in": rate_in, "rate_out": rate_out, "chart": series}


class DestinationMetrics:
    """The statistics and charts of the displayed destinations.

    Only one thread at a time may call `sample`. Any thread may call the other methods, because shared values are replaced instead
    of modified.
    """

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self.consumed: frozenset[str] = frozenset()
        """The addresses that any trigger has consumed from since the console started."""
        self.errors: frozenset[str] = frozenset()
        """The addresses of the queues that hold dead letters."""
        self.triggers: frozenset[str] = frozenset()
        """The names of the triggers that consume from `consumed`."""
        self._outgoing: frozenset[str] = frozenset()
        """The addresses for which the outbox has held messages since the console started."""
        self._configured: frozenset[str] = frozenset()
        self.subscriptions: frozenset[tuple[str, str]] = frozenset()
        """The topic address and name of each durable subscription that a trigger has consumed from."""
        self._all_addresses: list[str] = []
        self._listed_at = -math.inf
        self._filters: dict[str, float] = {}
        self._charts: dict[str, Chart] = {}
        self._rows: dict[str, Json] = {}
        self._sampled_at: dict[str, float] = {}
        self._changed_at = -math.inf

    def expire(self) -> None:
        """Make the next sample query all displayed destinations, because an action may have changed them."""
        self._changed_at = time.monotonic()

    def add_destinations(self, statuses: Iterable[ProcessStatus]) -> bool:
        """Add the destinations and error queues of these processes. Return whether any are new."""
        previous_addresses = (self.consumed, self.errors)
        triggers = [trigger for status in statuses for trigger in status["triggers"]]
        self._deployment.jndi_addresses |= {address for trigger in triggers for address in trigger["jndi_addresses"]}
        self.triggers |= {trigger["name"] for trigger in triggers}
        self.consumed |= {address for trigger in triggers for address in trigger["destinations"]}
        self.subscriptions |= {item for trigger in triggers for item in trigger["subscriptions"].items()}
        self.errors |= {address for trigger in triggers if can_hold_messages(address := trigger["error_destination"] or "")}
        return previous_addresses != (self.consumed, self.errors)

    def add_outgoing(self, routes: Iterable[str]) -> None:
        """Count these destinations, to which the service sends, as its own."""
        for route in routes:
            with suppress(JmsClientError):  # the outbox page reports an invalid destination
                if not isinstance(destination := parse_destination(route), TemporaryQueue | TemporaryTopic):
                    self._outgoing |= {destination.address}

    def is_used(self, address: str) -> bool:
        """Return whether the service is known to use a destination. Workers do not report their sends without an outbox."""
        return address in self.consumed or address in self.errors or address in self._outgoing or address in self._configured

    def error_queues(self, connection: Connection) -> frozenset[str]:
        """Add the broker's default error destination to `errors`, and return `errors`."""
        self.errors |= {queue.address for queue in default_error_queues(connection)}
        return self.errors

    def add_filter(self, text: str) -> bool:
        """Include the destinations that match this filter text in later samples. Return whether the filter is new."""
        now = time.monotonic()
        previous = self._filters
        self._filters = {pattern: used_at for pattern, used_at in previous.items() if now - used_at < CACHE_TTL} | {text: now}
        return text not in previous

    def matching(self, text: str) -> tuple[int, list[str]]:
        """Return the number of destinations whose name contains `text`, and the addresses to display."""
        trigger_addresses = self.consumed | self.errors
        text = text.lower()
        trigger_matches = sorted((address for address in trigger_addresses if text in short_name(address).lower()), key=str.lower)
        other_matches = [
            address
            for address in self._all_addresses
            if address not in trigger_addresses and (not text or text in short_name(address).lower())
        ]
        used = [address for address in other_matches if self.is_used(address)][:MAX_OTHER_DESTINATIONS]
        unused = [address for address in other_matches if not self.is_used(address)][:MAX_OTHER_DESTINATIONS]
        return len(trigger_matches) + len(other_matches), trigger_matches + used + unused

    def sample(self) -> dict[str, Json]:
        """Query the broker, and return a row for each displayed destination by address. Raises JmsClientError."""
        connection = self._deployment.connection()
        now = time.monotonic()
        core_of(connection).transport.ready(core_of(connection).clock.monotonic())
        self.error_queues(connection)
        if now - self._listed_at > CACHE_TTL:
            # The lambda is needed because the `administration` property can raise too.
            listed = _query_or_none(lambda: connection.administration.destinations()) or []  # noqa: PLW0108
            self._all_addresses = [
                destination.address for destination in listed if not isinstance(destination, TemporaryQueue | TemporaryTopic)
            ]
            self._configured = _configured_addresses(connection)
            self._listed_at = now
        displayed = {address for text in {"", *self._filters} for address in self.matching(text)[1]}
        self._charts = {address: self._charts.get(address) or Chart() for address in displayed}
        actions = {"pause_kinds": _query_or_none(lambda: connection.administration.pause_kinds) or ()}
        # Drop the rows that have missed two points of their chart, so that an old value is not shown as current.
        self._sampled_at = {key: at for key, at in self._sampled_at.items() if key in displayed and now - at < 2 * CHART_STEP}
        rows = {key: self._rows[key] if key in self._sampled_at else self._row(key, None) | actions for key in displayed}
        deadline = time.monotonic() + SAMPLE_TIMEOUT
        sampled_at = {}
        has_viewer = any(now - at < CACHE_TTL for at in self._filters.values())
        may_browse = connection.capabilities.depth_inquiry
        for address in self._addresses_due(displayed, now, may_browse=may_browse):
            if time.monotonic() < deadline if has_viewer else not may_browse:  # without a viewer, each chart needs its point
                rows[address], sampled_at[address] = self._query_row(connection, address) | actions, now
        self._rows, self._sampled_at = rows, self._sampled_at | sampled_at
        return rows

    def _addresses_due(self, displayed: set[str], now: float, *, may_browse: bool) -> list[str]:
        """Return the expired rows, oldest first. Unless a query may browse, add the triggers' destinations and a few others."""
        by_age = sorted(displayed, key=lambda address: (self._sampled_at.get(address, -math.inf), address))
        due = {key for key in by_age if self._sampled_at.get(key, -math.inf) <= max(now - CACHE_TTL, self._changed_at)}
        if not may_browse:
            always = self.consumed | self.errors
            due |= {*always, *[address for address in by_age if address not in always][:OTHERS_PER_SAMPLE]}
        return [address for address in by_age if address in due]

    def _query_row(self, connection: Connection, address: str) -> Json:
        """Return a destination's row. A topic counts only the triggers' own subscriptions, not those of other services."""
        names = sorted(name for topic, name in self.subscriptions if topic == address)
        if not names:
            return self._row(address, _query_or_none(partial(_statistics, connection, self._deployment.destination(address))))
        found = {name: _query_or_none(partial(_subscription_statistics, connection, name)) for name in names}
        backlogs = {name: statistics and statistics.messages_current for name, statistics in found.items()}
        known = [statistics for statistics in found.values() if statistics is not None]
        return self._row(address, reduce(_add, known) if known else None) | {"subscriptions": backlogs}

    def _row(self, address: str, statistics: DestinationStatistics | None) -> Json:
        row: Json = {
            "key": address,
            "name": short_name(address),
            "subscriptions": {},
            **{name: getattr(statistics, name, None) for name in _STATISTICS_FIELDS},
        }
        row["exists"] = statistics is not _UNUSED
        row["role"] = "errors" if address in self.errors else "consumed" if address in self.consumed else "other"
        if statistics is None:
            return row | {"pending_by_kind": {}, "rate_in": None, "rate_out": None, "chart": None}
        kinds = {kind: count for kind in _PENDING_KINDS if (count := getattr(statistics.pending_by_kind, kind))}
        return row | {"pending_by_kind": kinds} | self._charts[address].add(statistics, time.monotonic())


def _configured_addresses(connection: Connection) -> frozenset[str]:
    """Return the physical addresses of the destinations that have their own table in the settings."""
    settings = core_of(connection).destination_settings
    addresses = set()
    for name in {value.pattern for value in settings.values if "*" not in value.pattern}:
        with suppress(JmsClientError):  # a table's name need not be a valid destination
            addresses.add(settings.resolve(parse_destination(name)).address)
    return frozenset(addresses)


def _statistics(connection: Connection, destination: Destination) -> DestinationStatistics | None:
    try:
        return connection.administration.statistics(destination)
    except InvalidDestinationError:  # the destination has never been used, so it is empty
        return _UNUSED
    except RequestTimeoutError:
        if connection.capabilities.depth_inquiry:  # one queue that is slow to browse must not hide the others
            return None
        raise


def _subscription_statistics(connection: Connection, name: str) -> DestinationStatistics | None:
    statistics = [subscription.statistics for subscription in connection.administration.subscriptions(name)]
    return reduce(_add, statistics) if statistics else None


def _add(first: T, second: T) -> T:
    """Add two counters, two flags, or two dataclasses of those. The result is None if either value is unknown."""
    if first is None or second is None:
        return cast("T", None)
    if is_dataclass(first) and not isinstance(first, type):
        return replace(first, **{item.name: _add(getattr(first, item.name), getattr(second, item.name)) for item in fields(first)})
    return cast("T", (first or second) if isinstance(first, bool) else cast("int", first) + cast("int", second))


def _query_or_none(query: Callable[[], T]) -> T | None:
    """Return the query's result, or None if the broker does not support or permit it. Connection errors propagate."""
    try:
        return query()
    except (ConnectionLostError, RequestTimeoutError):
        raise
    except JmsClientError:
        return None
