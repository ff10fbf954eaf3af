"""Periodically checks a consumer's buffer, and purges or releases the messages that have waited too long.

Messages are released if the consumer is idle, or if they approach the broker's time limit for unsettled messages. This module
chooses the times, and `Intake` removes the messages. A consumer is idle if its count of delivered messages does not change between
checks, so this module adds no cost to a receive. An idle consumer's messages are released up to one check early, never late. Rules
RA-11, RA-13, RA-15, IF-21.
"""

from __future__ import annotations

import math
import weakref

from jmsclient.buffer.overdue import MIN_CHECK_INTERVAL, OverdueReleaser
from jmsclient.destination import display_name
from jmsclient.events import emit_messages
from jmsclient.jms.core.session_resources import SessionResources
from jmsclient.jms.receiving.consumer_core import ConsumerCore
from jmsclient.options import ConsumerOptions

CHECKS_PER_IDLE_TIMEOUT = 30
"""The number of times per `idle_timeout` that the sweeper checks whether the application is still receiving."""


class BufferSweeper:
    """Checks one consumer's buffer in the background. The consumer is held weakly, so that it can be collected (RA-25)."""

    def __init__(self, consumer: ConsumerCore, session: SessionResources, options: ConsumerOptions) -> None:
        transport = session.context.transport  # Keep no reference to the connection, so that it can be garbage collected.
        address = consumer.destination.address
        self._transport = transport
        self._consumer = weakref.ref(consumer)
        self._background = session.background
        self._clock = session.clock
        self._request_timeout = session.request_timeout
        self._purge_after = options.purge_after
        self._idle_timeout = options.idle_timeout
        self._last_delivered_count = -1
        self._release_at = math.inf
        self._overdue = OverdueReleaser(
            consumer.intake,
            lambda: transport.capabilities,
            options.purge_after,
            options.idle_timeout,
            area="consumer",
            owner=repr(consumer),
            fields={"destination": address, "consumer": repr(consumer)},
        )
        self._interval = min(
            self._overdue.interval, max(options.idle_timeout / CHECKS_PER_IDLE_TIMEOUT or math.inf, MIN_CHECK_INTERVAL)
        )

    def schedule_check(self) -> None:
        """Schedule the next check of the buffer, unless no time limit applies to this consumer."""
        if self._interval:
            now = self._clock.monotonic()
            release_at = max(self._release_at, now + MIN_CHECK_INTERVAL)
            self._background.post_at(min(now + self._interval, self._overdue.next_check(now), release_at), self._check)

    def _check(self) -> None:
        consumer = self._consumer()
        if consumer is None or consumer.closed:
            return
        try:
            if self._purge_after:
                self._purge(consumer)
            self._overdue.release_held()
            if self._idle_timeout:
                self._release_idle(consumer)
        finally:
            self.schedule_check()

    def _purge(self, consumer: ConsumerCore) -> None:
        purged = consumer.intake.purge(self._purge_after, releasable=self._transport.capabilities.release_without_count)
        for kept, outcome in ((False, "dropped"), (True, "released")):
            entries = [(arrival.content.message_id, age) for arrival, age, was_kept in purged if was_kept is kept]
            if entries:
                ids, ages = zip(*entries, strict=True)
                address = consumer.destination.address
                text = f"of {display_name(address)} {outcome} after {max(ages):.1f} s in the buffer of {consumer!r}"
                emit_messages("consumer", "purged", text, ids, destination=address, age=max(ages), kept=kept)

    def _release_idle(self, consumer: ConsumerCore) -> None:
        intake = consumer.intake
        delivered = intake.buffer.delivered
        now = self._clock.monotonic()
        if consumer.waiting or not intake.holds_messages:
            self._release_at = now + self._idle_timeout
        # The application received a message since the previous check. Count its idle time from that check, so that the release is
        # never late.
        elif delivered != self._last_delivered_count:
            self._release_at = now + self._idle_timeout - self._interval
        elif now >= self._release_at:
            self._overdue.release_all(
                self._clock.deadline(self._request_timeout), f"the application received nothing for {self._idle_timeout:g} s"
            )
            # Schedule another release, in case the broker did not respond to this attempt.
            self._release_at = self._clock.monotonic() + self._overdue.interval
        self._last_delivered_count = delivered
