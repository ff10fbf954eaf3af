"""Collects the result of a move or delete: which messages left the queue, which failed and why, and which were not found."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.transport.administration import ManagementResult
from jmsclient_amqp.administration.sent_ids import sent_id


class ResultCollector:
    """Collects the result of one move, delete or drain.

    Args:
        message_ids: The ids that the caller specified, or None.
        has_selector: Whether the caller specified a selector.
    """

    def __init__(self, message_ids: tuple[str, ...] | None, *, has_selector: bool) -> None:
        self.message_ids = message_ids
        self.has_selector = has_selector
        self.done: list[str | None] = []
        self.refused: list[tuple[str | None, str]] = []
        self.unnamed = 0
        self._ids = None if message_ids is None else {sent_id(message_id) for message_id in message_ids}

    @property
    def selects_all(self) -> bool:
        """Whether the operation applies to every message of the queue."""
        return self.message_ids is None and not self.has_selector

    def includes(self, message_id: str | None) -> bool:
        """Return whether the caller specified this id, or specified no ids at all."""
        return self._ids is None or (message_id is not None and sent_id(message_id) in self._ids)

    def refuse(self, message_ids: Iterable[str | None], reason: str) -> None:
        """Record messages that stayed on the queue, with the reason."""
        self.refused += [(message_id, reason) for message_id in message_ids]

    def result(self) -> ManagementResult:
        """Return the result. Requested ids that were neither removed nor refused are reported as missing."""
        handled = {
            sent_id(message_id)
            for message_id in (*self.done, *(message_id for message_id, _ in self.refused))
            if message_id is not None
        }
        missing = "not there, or not selected" if self.has_selector else "not there"
        self.refuse([message_id for message_id in self.message_ids or () if sent_id(message_id) not in handled], missing)
        return ManagementResult(done=tuple(self.done), refused=tuple(self.refused), unnamed=self.unnamed)
