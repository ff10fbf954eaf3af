"""Reports messages that no application will handle, because they expired or were discarded (RA-11, RA-16)."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from jmsclient.destination import display_name
from jmsclient.events import MAX_IDS_PER_EVENT, emit, emit_messages
from jmsclient.transport.contract import Arrival

LossCallback = Callable[[str, Sequence[str | None]], None]
"""A callback that receives a reason, which is a key of `_EVENTS`, and the ids of the lost messages."""

_EVENTS = {
    "unread": ("discarded", "discarded (acknowledged by read ahead, and the consumer closed before delivery)", logging.WARNING),
    "failed": ("discarded", "discarded (acknowledged by read ahead, and the listener raised)", logging.WARNING),
    "expired": ("expired", "expired unread", logging.INFO),
}
"""Maps each reason for a message loss to the name, text and log level of its event."""


def loss_emitter(area: str, destination: str, *, discards_by_policy: bool = False) -> LossCallback:
    """Return a callback that emits an event for lost messages. `area` is the event's category, such as "consumer".

    With `discards_by_policy`, a large discarded buffer gets one warning, and the events with its ids have the level DEBUG.
    """

    def emit_loss(reason: str, message_ids: Sequence[str | None]) -> None:
        name, text, level = _EVENTS[reason]
        if discards_by_policy and reason == "unread" and len(message_ids) > MAX_IDS_PER_EVENT:
            summary = f"{len(message_ids)} read-ahead messages of {display_name(destination)} discarded"
            summary += ", as DELIVER_CURRENT requests; their ids are logged at DEBUG"
            emit(area, "buffer_discarded", summary, level=level, destination=destination, count=len(message_ids))
            level = logging.DEBUG
        emit_messages(area, name, f"of {display_name(destination)} {text}", message_ids, level=level, destination=destination)

    return emit_loss


class LossReporter:
    """Passes the ids of lost messages to a callback, and batches single losses so that they do not flood the log. Thread-safe."""

    def __init__(self, callback: LossCallback) -> None:
        self._callback = callback
        self._pending: deque[tuple[str, str | None]] = deque()  # pairs of a reason and a message id

    def report(self, reason: str, arrivals: Sequence[Arrival]) -> None:
        """Pass the ids of these lost messages to the callback immediately, without batching."""
        if arrivals:
            self._callback(reason, [arrival.content.message_id for arrival in arrivals])

    def add(self, reason: str, arrival: Arrival) -> None:
        """Add a lost message to the pending batch, which is reported when it is full or at the next `flush`."""
        self._pending.append((reason, arrival.content.message_id))
        if len(self._pending) >= MAX_IDS_PER_EVENT:
            self.flush()

    def flush(self) -> None:
        """Report the pending batch. Consumers call this before they wait and when they close."""
        by_reason: dict[str, list[str | None]] = {}
        while self._pending:
            try:
                reason, message_id = self._pending.popleft()
            except IndexError:  # another thread is flushing too
                break
            by_reason.setdefault(reason, []).append(message_id)
        for reason, message_ids in by_reason.items():
            self._callback(reason, message_ids)


def report_interrupted(arrivals: Iterable[Arrival]) -> None:
    """Emit an event for each persistent message that was acknowledged by an interrupted receive and never delivered."""
    for arrival in arrivals:
        emit(
            "intake",
            "struck",
            "lost (acknowledged, but an exception interrupted the receive and the consumer was then closed)",
            level=logging.WARNING,
            message_id=arrival.content.message_id,
        )
