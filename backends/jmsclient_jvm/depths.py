"""Finds the depth of queues, which JMS has no call for. It asks the vendor's client, or else counts with a browser."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from concurrent.futures import wait
from dataclasses import fields, replace

from jmsclient.clock import Clock
from jmsclient.concurrency.queries import CachedQuery
from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import ConfigurationError, InvalidDestinationError, UnsupportedFeatureError
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.transport.contract import Arrival, ReceiverSpec, Transport

MAX_MESSAGES, MAX_BYTES, MAX_SECONDS = 1000, 4 << 20, 1.0
"""A count stops at the first of these limits, and its result is then a lower bound."""
TRUSTED_BYTES = 512 << 10
"""ActiveMQ Classic silently ends a browser at the queue's memory limit, often 1 MB. A larger count is a lower bound there."""
CACHE_TTL = 5.0
REFUSAL_TTL = 600.0
"""Seconds before a refused request is repeated. A broker may log each refusal as a security event."""
QUERY_TIMEOUT = 15.0
_UNKNOWN = DestinationStatistics(
    pending_by_kind=PendingByKind(**{field.name: None for field in fields(PendingByKind)}),
    **{field.name: None for field in fields(DestinationStatistics) if field.name != "pending_by_kind"},
)

Inquiry = Callable[[Destination, float | None], int | None]
"""A function that asks the vendor's client for a queue's depth by a deadline. It returns None if the client cannot tell."""


class QueueDepths:
    """The depths of one connection's queues. Nothing is queried unless `get` is called. Thread-safe."""

    def __init__(self, transport: Transport, inquire: Inquiry, clock: Clock) -> None:
        self._transport = transport
        self._inquire = inquire
        self._clock = clock
        self._lock = threading.Lock()  # held during a query, so that many queues do not take many sessions
        self._queries: dict[str, CachedQuery[DestinationStatistics]] = {}
        self._inquire_after: dict[str, float] = {}

    def get(self, queue: Destination, deadline: float | None = None, *, fresh: bool = False) -> DestinationStatistics | None:
        """Implement `Transport.queue_depth`. A recent refusal is reused, and so is a recent answer unless `fresh` is set."""
        if not isinstance(queue, Queue):
            raise UnsupportedFeatureError(f"{display_name(queue)}: a Java client can count only the messages of a queue")
        query = self._queries.setdefault(queue.route, CachedQuery(lambda: self._refresh(queue), max_age=CACHE_TTL))
        if fresh and query.max_age != REFUSAL_TTL:
            query.expire()
        future = query.refresh().future
        return future.result() if wait([future], self._clock.remaining(deadline)).done else None

    def _refresh(self, queue: Destination) -> DestinationStatistics:
        query = self._queries[queue.route]
        query.max_age = CACHE_TTL
        try:
            with self._lock:
                return self._measure(queue)
        except (ConfigurationError, UnsupportedFeatureError) as error:
            if not isinstance(error, InvalidDestinationError):  # a missing queue may be created at any moment
                query.max_age = REFUSAL_TTL
            raise

    def _measure(self, queue: Destination) -> DestinationStatistics:
        if self._clock.monotonic() >= self._inquire_after.get(queue.route, -math.inf):
            if (depth := self._inquire(queue, self._clock.deadline(QUERY_TIMEOUT))) is not None:
                return replace(_UNKNOWN, messages_current=depth)
            self._inquire_after[queue.route] = self._clock.monotonic() + REFUSAL_TTL
        if not self._transport.capabilities.browse:
            raise UnsupportedFeatureError("this provider can neither report a queue's depth nor browse")
        return self._count(queue)

    def _count(self, queue: Destination) -> DestinationStatistics:
        limit = min(MAX_MESSAGES, self._transport.capabilities.browse_limit or MAX_MESSAGES)
        deadline = self._clock.deadline(QUERY_TIMEOUT)
        counter = _MessageCounter(self._clock, limit)
        session = self._transport.open_session(transacted=False, deadline=deadline)
        try:
            receiver = session.open_receiver(ReceiverSpec(destination=queue, kind="browse"), counter, deadline)
            receiver.request(limit)
            receiver.drain(deadline)
        finally:
            session.close(self._clock.deadline(QUERY_TIMEOUT))
        if counter.error is not None:
            raise counter.error
        if counter.has_stopped or (self._transport.capabilities.browse_limit and counter.bytes > TRUSTED_BYTES):
            return replace(_UNKNOWN, messages_at_least=counter.count)
        return replace(_UNKNOWN, messages_current=counter.count)


class _MessageCounter:
    """A browser's `Sink`, which counts messages and stops the browser at a limit."""

    def __init__(self, clock: Clock, limit: int) -> None:
        self.count = 0
        self.has_stopped = False
        self.error: Exception | None = None
        self._clock = clock
        self._limit = limit
        self.bytes = 0
        self._stop_at = math.inf

    def delivered(self, batch: list[Arrival]) -> None:
        now = self._clock.monotonic()
        self._stop_at = min(self._stop_at, now + MAX_SECONDS)
        self.count += len(batch)
        self.bytes += sum(arrival.size for arrival in batch)
        if self.count >= self._limit or self.bytes >= MAX_BYTES or now >= self._stop_at:
            self.has_stopped = True
            batch[0].receiver.withdraw()

    def closed(self, error: Exception | None) -> None:
        self.error, self.has_stopped = error, True

    def recall(self) -> None:
        """Do nothing, because a browser holds only copies of messages."""
