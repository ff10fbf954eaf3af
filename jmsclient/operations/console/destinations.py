"""The figures of destinations, and their last ten minutes.

A broker may have thousands, and each is a question of its own. So only some are asked about: those of the triggers, their error
destinations, and in turns those that a viewer has on the page. What the broker does not tell is None, never 0. Source: rules OP-9,
IF-15.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields
from functools import partial
from typing import TypeVar

from jmsclient.destination import EXCHANGE_PREFIXES, TemporaryQueue, TemporaryTopic
from jmsclient.errors import ConnectionLostError, InvalidDestinationError, JmsClientError, RequestTimeoutError
from jmsclient.jms.connection import Connection, core_of
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.text import Json, short_name
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.worker.status import ProcessStatus

T = TypeVar("T")
CHART_POINTS, CHART_STEP = 30, 20.0
"""A chart has so many points, so many seconds apart."""
MAX_OTHER_DESTINATIONS = 20
"""Destinations on a page, besides those of the triggers."""
OTHERS_PER_SAMPLE = 4
"""Of those, a sample asks about so many, for on a real broker each costs round trips that the handlers pay for."""
CACHE_TTL = 5.0
"""Seconds for which the list of all destinations holds, and a row at most; a filter is asked about so long after its last use."""
PAUSE_KINDS = ("consumption", "production", "insertion")
_STATISTICS_FIELDS = (
    "messages_current",
    "messages_pending",
    "consumers_current",
    "blocked_senders",
    *(f"{kind}_paused" for kind in PAUSE_KINDS),
)
_PENDING_KINDS = [field.name for field in fields(PendingByKind)]


@dataclass(frozen=True, slots=True)
class _Sample:
    at: float
    received: int | None
    depth: int

    def rates_since(self, previous: _Sample | None) -> tuple[float | None, float | None]:
        """Messages a second in and out; unknown over a gap, and where the broker has begun to count anew."""
        if previous is None or previous.received is None or self.received is None:
            return None, None
        seconds, arrived = self.at - previous.at, self.received - previous.received
        if arrived < 0 or not 0 < seconds <= 3 * CHART_STEP:
            return None, None
        return round(arrived / seconds, 1), round(max(0, arrived - self.depth + previous.depth) / seconds, 1)


class Chart:
    """What waited on one destination, and what came and went. The last point is that of the present."""

    def __init__(self) -> None:
        self._points: deque[tuple[float | None, ...]] = deque([(None, None, None)] * CHART_POINTS, CHART_POINTS)
        self._last: _Sample | None = None
        self._interval_start: _Sample | None = None

    def add(self, statistics: DestinationStatistics, now: float) -> Json:
        """Returns the rates since the last sample, and the chart."""
        last, depth = self._last, (statistics.messages_current or 0) + (statistics.messages_pending or 0)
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
    """`sample` belongs to one thread at a time, the rest to any: what they share is replaced whole."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self.consumed: frozenset[str] = frozenset()
        """The addresses that triggers take from, or took from while this console ran."""
        self.errors: frozenset[str] = frozenset()
        """The addresses of the queues that hold dead letters."""
        self._listed: list[str] = []
        self._listed_at = -math.inf
        self._filters: dict[str, float] = {}
        self._charts: dict[str, Chart] = {}
        self._rows: dict[str, Json] = {}
        self._sampled_at: dict[str, float] = {}
        self._changed_at = -math.inf

    def expire(self) -> None:
        """Somebody has changed something: the next sample asks about all that is wanted."""
        self._changed_at = time.monotonic()

    def add_destinations(self, statuses: Iterable[ProcessStatus]) -> bool:
        """Note the destinations of these processes. True: some are new."""
        before, triggers = (self.consumed, self.errors), [trigger for status in statuses for trigger in status["triggers"]]
        self.consumed |= {address for trigger in triggers for address in trigger["destinations"]}
        self.errors |= {address for trigger in triggers if _is_queue(address := trigger["error_destination"] or "")}
        return before != (self.consumed, self.errors)

    def error_queues(self, connection: Connection) -> frozenset[str]:
        """`errors`, which from now on has the broker's own error destination, too."""
        if (broker_queue := core_of(connection).transport.error_destination) is not None:
            self.errors |= {broker_queue.address}
        return self.errors

    def add_filter(self, text: str) -> bool:
        """A viewer filters by this text. True: nobody did before."""
        now, previous = time.monotonic(), self._filters
        self._filters = {known: used_at for known, used_at in previous.items() if now - used_at < CACHE_TTL} | {text: now}
        return text not in previous

    def matching(self, text: str) -> tuple[int, list[str]]:
        """How many destinations have this text in their name, and the addresses of those that are shown."""
        own, text = self.consumed | self.errors, text.lower()
        first = sorted((address for address in own if text in short_name(address).lower()), key=str.lower)
        others = [address for address in self._listed if address not in own and (not text or text in short_name(address).lower())]
        return len(first) + len(others), first + others[:MAX_OTHER_DESTINATIONS]

    def sample(self) -> dict[str, Json]:
        """Ask the broker: a row for each destination that is wanted, by address. Raises JmsClientError."""
        connection, now = self._deployment.connection(), time.monotonic()
        core_of(connection).transport.ready(core_of(connection).clock.monotonic())
        self.error_queues(connection)
        if now - self._listed_at > CACHE_TTL:
            listed = _query_or_none(lambda: connection.administration.destinations()) or []  # noqa: PLW0108  the attribute may refuse
            self._listed = [
                destination.address for destination in listed if not isinstance(destination, TemporaryQueue | TemporaryTopic)
            ]
            self._listed_at = now
        wanted = {address for text in {"", *self._filters} for address in self.matching(text)[1]}
        self._charts = {address: self._charts.get(address) or Chart() for address in wanted}
        new_rows = {
            address: self._row(address, _query_or_none(partial(_statistics, connection, address)))
            for address in self._due(wanted, now)
        }
        self._sampled_at = {address: now if address in new_rows else self._sampled_at[address] for address in wanted}
        self._rows = {address: new_rows.get(address) or self._rows[address] for address in wanted}
        return self._rows

    def _due(self, wanted: set[str], now: float) -> set[str]:
        """All but the destinations of others whose row still holds, and whose turn has not come."""
        since = max(now - CACHE_TTL, self._changed_at)
        others = sorted((self._sampled_at.get(other, -math.inf), other) for other in wanted - self.consumed - self.errors)
        return wanted - {address for sampled_at, address in others[OTHERS_PER_SAMPLE:] if sampled_at > since}

    def _row(self, address: str, statistics: DestinationStatistics | None) -> Json:
        row: Json = {
            "key": address,
            "name": short_name(address),
            **{name: getattr(statistics, name, None) for name in _STATISTICS_FIELDS},
        }
        row["role"] = "errors" if address in self.errors else "consumed" if address in self.consumed else "other"
        if statistics is None:
            return row | {"pending_by_kind": {}, "rate_in": None, "rate_out": None, "chart": None}
        kinds = {kind: count for kind in _PENDING_KINDS if (count := getattr(statistics.pending_by_kind, kind))}
        return row | {"pending_by_kind": kinds} | self._charts[address].add(statistics, time.monotonic())


def _is_queue(address: str) -> bool:
    return address.startswith("queue:") and not address.removeprefix("queue:///").startswith((*EXCHANGE_PREFIXES, "/dlx/"))


def _statistics(connection: Connection, address: str) -> DestinationStatistics:
    try:
        return connection.administration.statistics(address)
    except InvalidDestinationError:  # nobody has used it yet, so it is empty
        return DestinationStatistics()


def _query_or_none(query: Callable[[], T]) -> T | None:
    """The answer, or None where the broker does not offer it or the user has no right to it. An outage raises."""
    try:
        return query()
    except (ConnectionLostError, RequestTimeoutError):
        raise
    except JmsClientError:
        return None
