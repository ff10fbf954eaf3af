"""Decides how long a change of the prefetch waits for the messages that were read ahead. It has no clock, and calls no Java.

The change closes a consumer. The broker may then give its message groups to another process, which would overtake those messages.
"""

from __future__ import annotations

from jmsclient.transport.receiver import BufferState

GROUP_TIMEOUT = 5.0
"""The longest wait in seconds."""
PARTIAL_BATCH_TIMEOUT = 0.5
"""The seconds without a call after which a batch trigger is taken to need further messages, to fill its batch."""


class GroupWait:
    """One wait for the buffered and running messages."""

    def __init__(self, buffer: BufferState, now: float, *, has_batches: bool) -> None:
        self._buffer = buffer
        self._has_batches = has_batches
        self._deadline = now + GROUP_TIMEOUT
        self._active_at = now
        self._finished = buffer.finished

    def is_over(self, now: float) -> bool:
        """Record the application's progress, and return whether the consumer should close now."""
        buffer = self._buffer
        if buffer.checked_out or buffer.finished != self._finished:
            self._active_at = now
            self._finished = buffer.finished
        is_empty = not (buffer.queue or buffer.checked_out)
        needs_messages = self._has_batches and now - self._active_at >= PARTIAL_BATCH_TIMEOUT
        return is_empty or needs_messages or now >= self._deadline
