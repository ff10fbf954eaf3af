"""Records the messages that a session has sent and received since its last commit.

Until the transaction ends, a received message stays with its owner in the state `receive`, and a sent message stays on its
destination in the state `send`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from jmsclient.destination import display_name
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.store.rows import Columns


@dataclass(frozen=True, slots=True)
class SentPart:
    """The messages of one transacted send for one queue. `columns` has the row of each message, or None if it is not stored."""

    dispatch_queue: DispatchQueue
    entries: list[QueueEntry]
    columns: Sequence[Columns | None]


@dataclass(slots=True)
class SessionTransaction:
    """The sends and acknowledgements of a transacted session since its last commit or rollback."""

    sent: list[SentPart] = field(default_factory=list)
    accepted: dict[DispatchQueue, dict[int, QueueEntry]] = field(default_factory=dict)
    """The entries that the session acknowledged, by queue and sequence number."""
    rollback_reason: str | None = None
    """The reason why the transaction can only roll back, or None if it can commit."""

    def accept(self, dispatch_queue: DispatchQueue, entries: Sequence[QueueEntry]) -> None:
        """Record acknowledged messages, which the commit will remove. Idempotent."""
        self.accepted.setdefault(dispatch_queue, {}).update((entry.sequence, entry) for entry in entries)

    def holds(self, dispatch_queue: DispatchQueue, entry: QueueEntry) -> bool:
        """Return whether the message has been acknowledged in this transaction."""
        return entry.sequence in self.accepted.get(dispatch_queue, ())

    def on_external_settlement(self, dispatch_queue: DispatchQueue, entry: QueueEntry, *, accepted: bool) -> None:
        """Remove a message from the transaction, because an administrator has settled it.

        If the session has seen the message and the administrator did not accept it, it may be delivered elsewhere. The transaction
        must then roll back, or the message would take effect twice.
        """
        acknowledged = self.accepted.get(dispatch_queue, {}).pop(entry.sequence, None) is not None
        if not accepted and (acknowledged or entry.delivery.handed_over):
            name = display_name(dispatch_queue.destination)
            self.rollback_reason = f"an administrator removed message {entry.content.message_id} of {name} from the transaction"

    def take(self) -> SessionTransaction:
        """Return the recorded work as a new object, and reset this transaction to empty."""
        taken = SessionTransaction(self.sent, self.accepted, self.rollback_reason)
        self.sent, self.accepted, self.rollback_reason = [], {}, None
        return taken
