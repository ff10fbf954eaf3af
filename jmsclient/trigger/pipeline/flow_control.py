"""Limits how many messages a trigger buffers, and for how long.

`Pace` requests as many messages as the handlers started in the last second, at least one, which keeps them busy and leaves the
rest to other consumers. `FlowControl` enforces the idle timeout and the broker's hold limit.

Requires the pipeline lock. Rules: RA-13, RA-15, RA-9.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

from jmsclient.errors import JmsClientError
from jmsclient.prefetch.buffer import Buffer
from jmsclient.prefetch.overdue import OverdueReleaser
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.rate_limiter import RateLimiter

SPAN = 1.0
"""Seconds of the handlers' work that may wait in the buffer."""
DRAIN_TIMEOUT = 2.0
DRAIN_AGAIN = 1.0
"""Seconds between two drains of which the first was not answered in time."""


class Pace:
    """Sets how much of the window is asked for. One that the application gave (`prefetch`), and that of read ahead (`takes`), is
    asked for at once, unless there is a rate limit."""

    def __init__(self, declaration: Declaration, buffer: Buffer, *, takes: bool, rate_limiter: RateLimiter | None = None) -> None:
        self._buffer = buffer
        self._least = declaration.batch
        self._most = None if rate_limiter is None else int(rate_limiter.per_second * SPAN)
        self.counts = rate_limiter is not None or (declaration.prefetch is None and not takes)
        self._since = 0.0  # when the present span began,
        self._taken = 0  # how many had been taken from the buffer then,
        self._before = 0  # and how many were taken in the span before
        if self.counts:
            buffer.max_prefetched = declaration.batch + declaration.capacity if rate_limiter is None else rate_limiter.at_once

    def follow(self, now: float, free: int) -> None:
        """So many handlers are free, and are about to take what is there."""
        buffer = self._buffer
        waiting = len(buffer.queue)
        taken = buffer.fetched - waiting
        passed = now - self._since
        if passed >= SPAN:
            self._before = taken - self._taken if passed < 2 * SPAN else 0
            self._since, self._taken = now, taken
        paced = max(self._least, self._before, taken - self._taken)
        buffer.max_prefetched = (paced if self._most is None else min(paced, self._most)) + max(0, free - waiting)


class FlowControl:
    """Requests messages from the broker and releases those buffered for too long.

    `idle_timeout` is in seconds, 0 for never. Idle messages are kept if the broker counts a release as a delivery, because that
    count decides what is In Doubt.
    """

    def __init__(
        self, context: TriggerContext, in_flight: InFlight, capabilities: Callable[[], Capabilities], idle_timeout: float
    ) -> None:
        declaration = context.declaration
        name = declaration.name
        self._in_order = declaration.serial or declaration.order_key is not None
        self._clock = context.clock
        self._intake = intake = in_flight.intake
        self._capabilities = capabilities
        self._idle_timeout = idle_timeout
        self._overdue = OverdueReleaser(
            intake, capabilities, idle_timeout, area="trigger", owner=f"trigger {name!r}", fields={"trigger": name}
        )
        self._pace = Pace(context.declaration, intake.buffer, takes=intake.take_on_arrival, rate_limiter=context.rate_limiter)
        self._rate_limited = context.rate_limiter is not None
        self._hold = self._overdue.max_hold_time
        self._oldest = 0.0
        self._look_at = 0.0
        self._drain_at = 0.0

    def due(self) -> list[float]:
        if self._intake.demand_unknown and self._may_starve():
            return [self._drain_at]
        return [self._look_at] if self._overdue.interval and self._intake.buffered else []

    def watch(self, now: float) -> None:
        """Do what the time has come for."""
        if self._overdue.interval and now >= self._look_at and self._intake.buffered:
            self._give_back_overdue(now)
        elif self._intake.demand_unknown and self._may_starve() and now >= self._drain_at:
            self._drain_again()

    def hold_off(self) -> bool:
        """Stop fetching until `fetch_again`. Return whether the buffer is empty."""
        self._intake.demand_suspended = True
        if self._intake.buffer.granted:
            self._drain_again()
        return not self._intake.buffered

    def fetch_again(self) -> None:
        """Undo `hold_off`."""
        self._intake.demand_suspended = False
        self._intake.top_up()

    def _may_starve(self) -> bool:
        """The trigger wants messages and has none."""
        return self._intake.running and not self._intake.buffered

    def _drain_again(self) -> None:
        """A drain that was answered too late has ended demand which the buffer still counts on, so that no message would ever come
        again. Only a drain that is answered makes the two agree (IF-18)."""
        with suppress(JmsClientError):  # the first failure was told
            self._intake.drain(self._clock.monotonic() + DRAIN_TIMEOUT)
        self._drain_at = self._clock.monotonic() + DRAIN_AGAIN

    def _give_back_overdue(self, now: float) -> None:
        """What is behind the first message goes back with it, to stay in order."""
        self._look_at = self._overdue.next_check(now)
        self._hold = self._overdue.max_hold_time
        if not self._in_order:
            self._overdue.release_held()
        elif self._is_held_too_long(now):  # the younger ones go back too, or would be run before it
            why = f"a message waited {self._hold:.0f} s, half of the broker's time limit for unacknowledged messages"
            self._overdue.release_all(self._clock.monotonic() + DRAIN_TIMEOUT, why, name="hold_limit")
        waited = self._intake.buffer.oldest_age(now)
        if self._idle_timeout and waited >= self._idle_timeout and not self._intake.release_counts(self._capabilities()):
            self._overdue.release_all(self._clock.monotonic() + DRAIN_TIMEOUT, f"no handler was free for {waited:.0f} s")

    def _is_held_too_long(self, now: float) -> bool:
        """Some message has waited for half of what the provider allows. By the time of each where others may have passed it."""
        if not self._hold:
            return False
        ends = [arrival.locked_until for arrival in self._intake.queue.copy() if arrival.locked_until is not None]
        return self._intake.buffer.oldest_age(now) >= self._hold or min(ends, default=math.inf) - self._hold <= now

    def ask(self, now: float, free: int) -> None:
        """Demand again, if it was taken back, and as the handlers' pace is; so many of them are `free`."""
        if self._hold:
            self._hold = self._overdue.max_hold_time  # a message may have shown the destination's own limit
            self._oldest = self._clock.monotonic() - self._intake.oldest_age
        if self._pace.counts:
            self._pace.follow(now, free)
            if self._rate_limited and not self._intake.buffered:  # a low rate prefetches nothing
                self._intake.top_up()
        if self._intake.idle or (self._hold and not self._intake.buffered):  # all that waited may have been given back (RA-15)
            self._intake.request_window()

    def ask_behind(self, free: int) -> None:
        """All that is buffered has to wait for something else than a handler, and so many are free: ask for as many more, if the
        window has room."""
        buffer = self._intake.buffer
        buffer.max_prefetched = max(buffer.max_prefetched, len(buffer.queue) + free)
        self._intake.top_up()

    def stamped(self, arrivals: list[Arrival]) -> list[Arrival]:
        """What was taken since `ask`, with the time at which the provider's hold of it ends, where there is a limit and the
        provider does not say. It may be earlier than it has to be: the oldest of them stands for all."""
        if self._hold:
            for arrival in arrivals:
                if arrival.locked_until is None:
                    arrival.locked_until = self._oldest + 2 * self._hold
        return arrivals
