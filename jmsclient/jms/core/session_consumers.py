"""The open consumers of one session, and the steps that a recover or rollback applies to all of them."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager

from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.jms.core.session_resources import SessionResources
from jmsclient.jms.receiving.consumer_core import ConsumerCore


class SessionConsumers:
    """A session's open consumers. Any thread may iterate over them.

    The references are weak, so a consumer that the application drops is collected and closed (RA-25).
    """

    def __init__(self, session: SessionResources) -> None:
        self._session = session
        # Only the background executor replaces this tuple, so other threads can read it without a lock.
        self._references: tuple[weakref.ref[ConsumerCore], ...] = ()

    def __iter__(self) -> Iterator[ConsumerCore]:
        return iter([consumer for reference in self._references if (consumer := reference()) is not None])

    @property
    def snapshot(self) -> tuple[ConsumerCore, ...]:
        """The consumers that are open now."""
        return tuple(self)

    def add(self, consumer: weakref.ref[ConsumerCore]) -> None:
        """Add a consumer. Call this on the background executor."""
        self._references = (*self._references, consumer)

    def remove(self, consumer: ConsumerCore) -> None:
        """Remove `consumer` and all garbage-collected consumers. Call this on the background executor."""
        self._references = tuple(reference for reference in self._references if reference() not in (None, consumer))

    def limit_hold_time(self, delay: float) -> float:
        """Cap a client-side redelivery delay at half of the broker's time limit for unacknowledged messages (RA-15)."""
        limit = self._session.context.capabilities.hold_limit
        if limit is None:
            return delay
        return min(delay, min((consumer.intake.hold_limit or limit for consumer in self), default=limit) / 2)

    @contextmanager
    def demand_suspended(self) -> Iterator[None]:
        """Suspend requests for messages inside a `with` block.

        Otherwise released messages would return at once and out of order.
        """
        consumers = self.snapshot
        try:
            for consumer in consumers:
                consumer.intake.demand_suspended = True
            yield
        finally:
            for consumer in consumers:
                consumer.intake.demand_suspended = False
                if self._session.context.started and not consumer.fetch_suspended:
                    consumer.intake.start()

    def cancel_demand(self) -> WaitSteps[None]:
        """Cancel the outstanding requests, so that no more messages arrive."""
        for consumer in self:
            consumer.feed.restore_pending()
            consumer.feed.flush_acknowledgements()
            yield from as_steps(consumer.intake.stop_and_drain, self._session.request_deadline())
            consumer.feed.drop_enlisted()

    def release_buffered(self) -> None:
        """Release each consumer's unread messages to the broker, without increasing their delivery counts."""
        for consumer in self:
            consumer.intake.release_buffered()
