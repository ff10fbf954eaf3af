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
from jmsclient.operations.console.text import Json, short
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.worker.status import ProcessStatus

T = TypeVar("T")
POINTS, STEP = 30, 20.0
"""A chart has so many points, so many seconds apart."""
SHOWN = 20
"""Destinations on a page, besides those of the triggers."""
IN_TURN = 4
"""Of those, a sample asks about so many, for on a real broker each costs round trips that the handlers pay for."""
LISTED_FOR = 5.0
"""Seconds for which the list of all destinations holds, and a row at most; a filter is asked about so long after its last use."""
PAUSES = ("consumption", "production", "insertion")
_FIGURES = ("messages_current", "messages_pending", "consumers_current", "blocked_senders", *(f"{one}_paused" for one in PAUSES))
_KINDS = [one.name for one in fields(PendingByKind)]


@dataclass(frozen=True, slots=True)
class _Sample:
    at: float
    received: int | None
    there: int

    def rates_since(self, before: _Sample | None) -> tuple[float | None, float | None]:
        """Messages a second in and out; unknown over a gap, and where the broker has begun to count anew."""
        if before is None or before.received is None or self.received is None:
            return None, None
        seconds, came = self.at - before.at, self.received - before.received
        if came < 0 or not 0 < seconds <= 3 * STEP:
            return None, None
        return round(came / seconds, 1), round(max(0, came - self.there + before.there) / seconds, 1)


class Chart:
    """What waited on one destination, and what came and went. The last point is that of the present."""

    def __init__(self) -> None:
        self._points: deque[tuple[float | None, ...]] = deque([(None, None, None)] * POINTS, POINTS)
        self._last: _Sample | None = None
        self._before_point: _Sample | None = None

    def add(self, statistics: DestinationStatistics, now: float) -> Json:
        """Returns the rates since the last sample, and the chart."""
        last, there = self._last, (statistics.messages_current or 0) + (statistics.messages_pending or 0)
        sample = self._last = _Sample(now, statistics.messages_received, there)
        if last is None or now // STEP > last.at // STEP:
            self._points.extend([(None, None, None)] * (0 if last is None else min(POINTS, int(now // STEP - last.at // STEP))))
            self._before_point = last or sample
        self._points[-1] = (statistics.messages_current, *sample.rates_since(self._before_point))
        rate_in, rate_out = sample.rates_since(last)
        series = dict(zip(("waiting", "in", "out"), zip(*self._points, strict=True), strict=True))
        return {"rate_in": rate_in, "rate_out": rate_out, "chart": series}


class DestinationFigures:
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
        self._asked: dict[str, float] = {}
        self._changed_at = -math.inf

    def expire(self) -> None:
        """Somebody has changed something: the next sample asks about all that is wanted."""
        self._changed_at = time.monotonic()

    def learn(self, statuses: Iterable[ProcessStatus]) -> bool:
        """Note the destinations of these processes. True: some are new."""
        before, triggers = (self.consumed, self.errors), [one for status in statuses for one in status["triggers"]]
        self.consumed |= {address for one in triggers for address in one["destinations"]}
        self.errors |= {address for one in triggers if _is_queue(address := one["error_destination"] or "")}
        return before != (self.consumed, self.errors)

    def error_queues(self, connection: Connection) -> frozenset[str]:
        """`errors`, which from now on has the broker's own error destination, too."""
        if (own := core_of(connection).transport.error_destination) is not None:
            self.errors |= {own.address}
        return self.errors

    def want(self, text: str) -> bool:
        """A viewer filters by this text. True: nobody did before."""
        now, before = time.monotonic(), self._filters
        self._filters = {one: at for one, at in before.items() if now - at < LISTED_FOR} | {text: now}
        return text not in before

    def matching(self, text: str) -> tuple[int, list[str]]:
        """How many destinations have this text in their name, and the addresses of those that are shown."""
        own, text = self.consumed | self.errors, text.lower()
        first = sorted((one for one in own if text in short(one).lower()), key=str.lower)
        others = [one for one in self._listed if one not in own and (not text or text in short(one).lower())]
        return len(first) + len(others), first + others[:SHOWN]

    def sample(self) -> dict[str, Json]:
        """Ask the broker: a row for each destination that is wanted, by address. Raises JmsClientError."""
        connection, now = self._deployment.connection(), time.monotonic()
        core_of(connection).transport.ready(core_of(connection).clock.monotonic())
        self.error_queues(connection)
        if now - self._listed_at > LISTED_FOR:
            listed = _if_told(lambda: connection.administration.destinations()) or []  # noqa: PLW0108  the attribute may refuse
            self._listed = [one.address for one in listed if not isinstance(one, TemporaryQueue | TemporaryTopic)]
            self._listed_at = now
        wanted = {address for text in {"", *self._filters} for address in self.matching(text)[1]}
        self._charts = {address: self._charts.get(address) or Chart() for address in wanted}
        new = {
            address: self._row(address, _if_told(partial(_statistics, connection, address))) for address in self._due(wanted, now)
        }
        self._asked = {address: now if address in new else self._asked[address] for address in wanted}
        self._rows = {address: new.get(address) or self._rows[address] for address in wanted}
        return self._rows

    def _due(self, wanted: set[str], now: float) -> set[str]:
        """All but the destinations of others whose row still holds, and whose turn has not come."""
        since = max(now - LISTED_FOR, self._changed_at)
        others = sorted((self._asked.get(one, -math.inf), one) for one in wanted - self.consumed - self.errors)
        return wanted - {address for asked, address in others[IN_TURN:] if asked > since}

    def _row(self, address: str, statistics: DestinationStatistics | None) -> Json:
        row: Json = {"key": address, "name": short(address), **{name: getattr(statistics, name, None) for name in _FIGURES}}
        row["role"] = "errors" if address in self.errors else "consumed" if address in self.consumed else "other"
        if statistics is None:
            return row | {"pending_by_kind": {}, "rate_in": None, "rate_out": None, "chart": None}
        kinds = {kind: count for kind in _KINDS if (count := getattr(statistics.pending_by_kind, kind))}
        return row | {"pending_by_kind": kinds} | self._charts[address].add(statistics, time.monotonic())


def _is_queue(address: str) -> bool:
    return address.startswith("queue:") and not address.removeprefix("queue:///").startswith((*EXCHANGE_PREFIXES, "/dlx/"))


def _statistics(connection: Connection, address: str) -> DestinationStatistics:
    try:
        return connection.administration.statistics(address)
    except InvalidDestinationError:  # nobody has used it yet, so it is empty
        return DestinationStatistics()


def _if_told(question: Callable[[], T]) -> T | None:
    """The answer, or None where the broker does not offer it or the user has no right to it. An outage raises."""
    try:
        return question()
    except (ConnectionLostError, RequestTimeoutError):
        raise
    except JmsClientError:
        return None
