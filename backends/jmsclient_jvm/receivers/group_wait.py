"""Decides how long a change of the prefetch waits for the messages that were read ahead. It has no clock, and calls no Java.

The change closes a consumer. The broker may then give its message groups to another process, which would overtake those messages.
"""

from __future__ import annotations

from jmsclient.transport.contract import Arrival
from jmsclient.transport.receiver import BufferState

GROUP_TIMEOUT = 5.0
"""The longest wait in seconds before a prefetch ends or changes its size."""
START_TIMEOUT = 1.0
"""The same before a prefetch starts. It is shorter, because mixed traffic starts one after each persistent message."""
STALL_TIMEOUT = 0.5
"""The seconds without progress after which a wait ends, if the buffer is unlikely to become empty."""


class GroupWait:
    """One wait for the buffered and running messages."""

    def __init__(self, buffer: BufferState, now: float, timeout: float, *, has_batches: bool, overdue: Arrival | None) -> None:
        self.overdue = overdue
        """The oldest unfinished message at the last timeout. It may be in a long call or retry."""
        self._buffer = buffer
        self._has_batches = has_batches
        self._deadline = now + timeout
        self._active_at = now
        self._finished = buffer.finished

    def is_over(self, now: float) -> bool:
        """Record the application's progress, and return whether the consumer should close now."""
        buffer = self._buffer
        if now >= self._deadline:
            self.overdue = next(iter(buffer.checked_out.copy().values()), None)
            return True
        batch_needs_messages = self._has_batches and not buffer.checked_out
        may_stall = batch_needs_messages or id(self.overdue) in buffer.checked_out
        if not may_stall or buffer.finished != self._finished:
            self._active_at = now
            self._finished = buffer.finished
        is_empty = not (buffer.queue or buffer.checked_out)
        return is_empty or now - self._active_at >= STALL_TIMEOUT
