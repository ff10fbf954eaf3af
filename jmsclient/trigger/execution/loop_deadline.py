"""The deadline of an async handler, which stands still while other code blocks the event loop, or a step waits for the history.

The deadline is polled, because the event loop's own timers would ignore a test's clock. A check that runs late shows that the loop
was blocked.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from jmsclient.clock import Clock, monotonic
from jmsclient.trigger.state.wait_timer import WaitTimer

CHECK_INTERVAL = 0.1
"""Seconds between checks. A block that begins between two checks is noticed only from the second."""
SHORT_CHECK_INTERVAL = 0.01
"""Seconds between checks once the loop has been blocked, so that further blocks cost the call almost nothing."""
MIN_BLOCK = 0.02
"""Seconds by which a check must be late. A shorter delay is ordinary load."""


class LoopDeadline:
    """Drives a handler's `coroutine` in its place, to tell the handler's own time from that of other code. Use it on the loop."""

    __slots__ = ("_checked_at", "_clock", "_clock_at_check", "_interval", "_own_seconds", "_waited", "at", "coroutine", "delay")

    def __init__(self, coroutine: Coroutine[Any, Any, object], seconds: float, clock: Clock) -> None:
        self.coroutine = coroutine
        self._clock = clock
        self._interval = max(SHORT_CHECK_INTERVAL, min(CHECK_INTERVAL, seconds / 10))
        self._own_seconds = 0.0  # for which the coroutine has run since the last check
        self._waited = 0.0  # for the history, as of the last check
        self._checked_at, self._clock_at_check = monotonic(), clock.monotonic()
        self.at = self._clock_at_check + seconds
        """The deadline, by `clock`."""
        self.delay = min(seconds, self._interval)
        """The seconds from the last check to the next."""

    def check(self, history_wait: WaitTimer | None = None) -> float:
        """Add the time that does not count. Return the seconds until the next check, or at most 0 at the deadline."""
        now, clock_now = monotonic(), self._clock.monotonic()
        elapsed = now - self._checked_at
        blocked = elapsed - self.delay - self._own_seconds
        is_real_time = abs(clock_now - self._clock_at_check - elapsed) < MIN_BLOCK  # a test's clock may stand still or jump
        extension = 0.0 if history_wait is None else history_wait.seconds(clock_now) - self._waited
        self._waited += extension
        if blocked > MIN_BLOCK and is_real_time:
            extension = max(extension, blocked)  # the two may overlap
            self._interval = SHORT_CHECK_INTERVAL
        self.at += extension
        self._checked_at, self._clock_at_check, self._own_seconds = now, clock_now, 0.0
        self.delay = min(self.at - clock_now, self._interval)
        if history_wait is not None and history_wait.is_waiting and self.delay > 0:
            self.delay = self._interval  # the remaining time stands still, however short it is
        return self.delay

    def send(self, value: Any, /) -> Any:
        started = monotonic()
        try:
            return self.coroutine.send(value)
        finally:
            self._own_seconds += monotonic() - started

    def throw(self, error: BaseException, /) -> Any:
        started = monotonic()
        try:
            return self.coroutine.throw(error)
        finally:
            self._own_seconds += monotonic() - started
