"""Records the messages that a session has sent and received since its last commit.

Until the transaction ends, a received message stays with its holder in the state `receive`, and a sent message stays on its
destination in the state `send`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.store.rows import Columns


@dataclass(frozen=True, slots=True)
class SentPart:
    """Messages of one send for one line; `columns` are what is stored of each, None for one that is not."""

    dispatch_queue: DispatchQueue
    entries: list[QueueEntry]
    columns: Sequence[Columns | None]


@dataclass(slots=True)
class SessionTransaction:
    """What one transacted session has done since its last commit or rollback."""

    sent: list[SentPart] = field(default_factory=list)
    accepted: dict[DispatchQueue, dict[int, QueueEntry]] = field(default_factory=dict)
    """The entries that the session acknowledged, by line and sequence number."""
    rollback_reason: str | None = None
    """Why the transaction cannot be committed any more; None: it can."""

    def accept(self, dispatch_queue: DispatchQueue, entries: Sequence[QueueEntry]) -> None:
        """The session has acknowledged messages: they are gone when it commits. Doing so again changes nothing."""
        self.accepted.setdefault(dispatch_queue, {}).update((entry.sequence, entry) for entry in entries)

    def holds(self, dispatch_queue: DispatchQueue, entry: QueueEntry) -> bool:
        """Whether the session has acknowledged the message."""
        return entry.sequence in self.accepted.get(dispatch_queue, ())

    def on_external_settlement(self, dispatch_queue: DispatchQueue, entry: QueueEntry, *, accepted: bool) -> None:
        """Management settles a message that the session has. Where it comes again, elsewhere, what the session did with it must not
        come true as well."""
        acknowledged = self.accepted.get(dispatch_queue, {}).pop(entry.sequence, None) is not None
        if not accepted and (acknowledged or entry.delivery.handed_over):
            address = dispatch_queue.destination.address
            self.rollback_reason = f"an administrator removed message {entry.content.message_id} of {address} from the transaction"

    def take(self) -> SessionTransaction:
        """End the transaction: returns what it has, and leaves an empty one."""
        taken = SessionTransaction(self.sent, self.accepted, self.rollback_reason)
        self.sent, self.accepted, self.rollback_reason = [], {}, None
        return taken
