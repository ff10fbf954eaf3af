"""Waiting in a session: the time limits of a close (RA-19), and the wakeups of a receive and the dispatcher."""

from __future__ import annotations

from collections.abc import Callable

from jmsclient.clock import Clock, Wakeup, checked_timeout

CLOSE_SLACK = 0.5
"""Seconds past its timeout that a close waits for the background executor."""
CALL_TIME = 30.0
"""Seconds that a close gives one call of a listener, where its caller gave no timeout."""


class PerCall:
    """The type of `PER_CALL`."""

    def __repr__(self) -> str:
        return f"{CALL_TIME:g} s per call"


PER_CALL = PerCall()
"""The `timeout` of a close that was given none: it waits for as long as the listener gets on (RA-19)."""
Timeout = float | PerCall | None


class CloseLimit:
    """Until when a close waits. `timeout` seconds bound all of it (None: no limit); with PER_CALL each step of it, and each call of
    a listener, has CALL_TIME. Raises ValueError for what is no timeout."""

    def __init__(self, clock: Clock, timeout: Timeout) -> None:
        self._clock = clock
        self._per_call = isinstance(timeout, PerCall)
        self.deadline = clock.deadline(CALL_TIME if isinstance(timeout, PerCall) else checked_timeout(timeout))
        """Monotonic; None: no limit."""
        self._delivered = -1

    def is_over(self, delivered: Callable[[], int]) -> bool:
        """Whether to wait for listeners no longer. `delivered` says how many messages they were given: whoever gets another has
        finished the one before. It is asked after the clock, so that no message between the two looks is missed."""
        late = self._clock.left(self.deadline) == 0.0
        now = delivered()
        if now != self._delivered:
            self._delivered = now
            self.got_on()
            late = late and not self._per_call
        return late

    def got_on(self) -> None:
        """A step is done, or the listener has finished a message."""
        if self._per_call:
            self.deadline = self._clock.deadline(CALL_TIME)

    @property
    def left(self) -> Timeout:
        """The `timeout` for closing something that is a part of what closes here."""
        return PER_CALL if self._per_call else self._clock.left(self.deadline)


class Bells(Wakeup):
    """The bell of a receive that waits, and of the dispatcher: two waiters for a while, where a listener is set while a receive
    waits, and a ring that one of them took would not wake the other."""

    __slots__ = ("_receiving", "listening")

    def __init__(self, clock: Clock) -> None:
        self._receiving = clock.bell()
        self.listening: Wakeup | None = None
        """The bell at which the dispatcher waits, once there is one; or the tasks of `jmsclient.aio`."""

    def ring(self) -> None:
        self._receiving.ring()
        if self.listening is not None:
            self.listening.ring()

    def wait(self, timeout: float | None = None) -> bool:
        return self._receiving.wait(timeout)
