"""The time limits of a close (RA-19), and the thread for a close that a signal handler requests."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from jmsclient.clock import Clock, checked_timeout
from jmsclient.errors import JmsClientError
from jmsclient.events import emit

POLL_INTERVAL = 0.002
"""Seconds between checks while waiting for another thread to leave a session or a listener."""
CLOSE_SLACK = 0.5
"""Seconds past its timeout that a close waits for the background executor."""
PER_CALL_TIMEOUT = 30.0
"""Seconds that a close gives one call of a listener, where its caller gave no timeout."""


class PerCall:
    """The type of `PER_CALL`."""

    def __repr__(self) -> str:
        return f"{PER_CALL_TIMEOUT:g} s per call"


PER_CALL = PerCall()
"""The `timeout` of a close that was given none: it waits for as long as the listener gets on (RA-19)."""
Timeout = float | PerCall | None


class CloseLimit:
    """Until when a close waits. `timeout` seconds bound all of it (None: no limit); with PER_CALL each step of it, and each call of
    a listener, has CALL_TIME. Raises ValueError for what is no timeout."""

    def __init__(self, clock: Clock, timeout: Timeout) -> None:
        self._clock = clock
        self._per_call = isinstance(timeout, PerCall)
        self.deadline = clock.deadline(PER_CALL_TIMEOUT if isinstance(timeout, PerCall) else checked_timeout(timeout))
        """Monotonic; None: no limit."""
        self._delivered = -1

    def has_expired(self, delivered: Callable[[], int]) -> bool:
        """Whether to wait for listeners no longer. `delivered` says how many messages they were given: whoever gets another has
        finished the one before. It is asked after the clock, so that no message between the two looks is missed."""
        expired = self._clock.remaining(self.deadline) == 0.0
        count = delivered()
        if count != self._delivered:
            self._delivered = count
            self.record_progress()
            expired = expired and not self._per_call
        return expired

    def record_progress(self) -> None:
        """A step is done, or the listener has finished a message."""
        if self._per_call:
            self.deadline = self._clock.deadline(PER_CALL_TIMEOUT)

    @property
    def remaining(self) -> Timeout:
        """The `timeout` for closing something that is a part of what closes here."""
        return PER_CALL if self._per_call else self._clock.remaining(self.deadline)


def close_in_thread(call: Callable[[], object]) -> None:
    """Run a close that a signal handler requested. A close may wait, so neither the handler nor the background executor can."""
    threading.Thread(target=_close_and_log, args=(call,), name="jmsclient-closer", daemon=True).start()


def _close_and_log(call: Callable[[], object]) -> None:
    try:
        call()
    except JmsClientError as error:
        emit("session", "close_failed", f"a close requested by a signal handler failed: {error}", level=logging.WARNING)
