"""The time limits of a close (RA-19), and the thread for a close that a signal handler requests."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from jmsclient.clock import Clock, Duration, checked_timeout
from jmsclient.errors import JmsClientError
from jmsclient.events import emit

POLL_INTERVAL = 0.002
"""Seconds between checks while waiting for another thread to leave a session or a listener."""
CLOSE_SLACK = 0.5
"""The extra seconds that a close waits for the background executor after the close's timeout has expired."""
PER_CALL_TIMEOUT = 30.0
"""Seconds that a close without a timeout waits for each listener call."""


class PerCall:
    """The type of `PER_CALL`."""

    def __repr__(self) -> str:
        return f"{PER_CALL_TIMEOUT:g} s per call"


PER_CALL = PerCall()
"""The default `timeout` of a close. With it, the close keeps waiting for as long as the listener makes progress (RA-19)."""
Timeout = Duration | PerCall | None


class CloseLimit:
    """The deadline of one close.

    A numeric `timeout` limits the whole close, and None means no limit. With `PER_CALL`, each step of the close and each listener
    call gets `PER_CALL_TIMEOUT`. The constructor raises ValueError for an invalid timeout.
    """

    def __init__(self, clock: Clock, timeout: Timeout) -> None:
        self._clock = clock
        self._per_call = isinstance(timeout, PerCall)
        self.deadline = clock.deadline(PER_CALL_TIMEOUT if isinstance(timeout, PerCall) else checked_timeout(timeout))
        """The monotonic time at which the close gives up, or None for no limit."""
        self._last_delivered_count = -1

    def has_expired(self, delivered: Callable[[], int]) -> bool:
        """Return whether to stop waiting for listeners.

        `delivered` returns the number of messages passed to listeners so far. An increase shows that a listener has finished a
        message, which counts as progress. The count is read after the clock. In the opposite order, a message finished between the
        two reads would be missed, and the close would time out despite that progress.
        """
        expired = self._clock.remaining(self.deadline) == 0.0
        count = delivered()
        if count != self._last_delivered_count:
            self._last_delivered_count = count
            self.record_progress()
            expired = expired and not self._per_call
        return expired

    def record_progress(self) -> None:
        """Restart a `PER_CALL` deadline, because a step of the close or a listener call has finished."""
        if self._per_call:
            self.deadline = self._clock.deadline(PER_CALL_TIMEOUT)

    @property
    def remaining(self) -> Timeout:
        """The `timeout` to pass to a nested close, such as that of a session's consumer."""
        return PER_CALL if self._per_call else self._clock.remaining(self.deadline)


def close_in_thread(call: Callable[[], object]) -> None:
    """Run `call`, which is a close that a signal handler requested, on a new thread.

    A close may wait for application code, so it can run neither in the signal handler nor on the background executor.
    """
    threading.Thread(target=_close_and_log, args=(call,), name="jmsclient-closer", daemon=True).start()


def _close_and_log(call: Callable[[], object]) -> None:
    try:
        call()
    except JmsClientError as error:
        emit("session", "close_failed", f"a close requested by a signal handler failed: {error}", level=logging.WARNING)
