"""Lists the outbox messages that the broker refused, and changes their destination (TR-82).

A redirected message keeps its position in its outbox queue, so the messages with its key stay in order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from jmsclient.destination import Destination
from jmsclient.errors import MessageFormatError
from jmsclient.history.contract import NO_LIMIT
from jmsclient.history.outbox import OutboxQueue, OutboxStore, RefusedMessage, Row
from jmsclient.message import Message
from jmsclient.operations.browse import properties_of, valid_timestamp
from jmsclient.outbox.records import destination_of, read, redirected


@dataclass(frozen=True)
class Refusal:
    """A refused message together with its store, decoded on demand."""

    store: OutboxStore
    stored: RefusedMessage

    @cached_property
    def message(self) -> Message | None:
        """The message, or None if its envelope is unreadable."""
        with suppress(MessageFormatError):
            return Message.received(read(self.stored.envelope), 0)
        return None

    @property
    def uuid(self) -> str:
        """The name by which an operator selects the message."""
        return f"unreadable-{self.stored.position}" if self.message is None else str(properties_of(self.message).get("uuid"))

    @cached_property
    def destination(self) -> str:
        """The URI to which a retry sends the message. It is more exact than the queue's, which may name only an exchange."""
        return destination_of(self.stored.queue.destination, (self.stored.position, self.stored.key, self.stored.envelope))

    @property
    def stored_at(self) -> float | None:
        """The Unix time at which the application stored the message, if it is known."""
        return None if self.message is None else valid_timestamp(self.message.timestamp)

    def resolve(self, *, retry: bool) -> None:
        """Queue the message again or delete it, and release the messages that are held behind it."""
        self.store.resolve(self.stored, retry=retry)


def refusals_in(store: OutboxStore, limit: int = NO_LIMIT) -> list[Refusal]:
    """Return the oldest `limit` refused messages of each outbox queue. Raises HistoryUnavailableError."""
    backlogs = [backlog for trigger in store.triggers() for backlog in store.backlog(trigger) if backlog.refused]
    queues = sorted(OutboxQueue(backlog.trigger, backlog.destination) for backlog in backlogs)
    return [Refusal(store, stored) for queue in queues for stored in store.refused(queue, limit)]


def oldest_refusal_time(store: OutboxStore, queue: OutboxQueue) -> float | None:
    """Return the Unix time at which a queue's first refused message was stored, if it is known."""
    return next((Refusal(store, stored).stored_at for stored in store.refused(queue, 1)), None)


def redirect(refusals: Iterable[Refusal], target: Destination) -> Iterator[tuple[Refusal, int | None]]:
    """Address refused messages to `target`, each together with the held messages that have its key and its destination.

    Resolve the messages only after the last is redirected, because a store may release more held messages than necessary.

    Yields:
        Each refusal with the number of held messages that follow it, or with None if it is unreadable and was not changed.
    """
    held: dict[tuple[OutboxStore, OutboxQueue], dict[tuple[str, str], list[Row]]] = {}
    for refusal in refusals:
        store, stored = refusal.store, refusal.stored
        try:
            envelopes = {stored.position: redirected(stored.envelope, target)}
        except MessageFormatError:
            yield refusal, None
            continue
        if (store, stored.queue) not in held:
            held[store, stored.queue] = _held_by_key_and_destination(store, stored.queue)
        for position, _, envelope in held[store, stored.queue].get((stored.key, refusal.destination), ()):
            with suppress(MessageFormatError):  # the relay reports this message when it reaches it
                envelopes[position] = redirected(envelope, target)
        store.rewrite(stored.queue, envelopes)
        yield refusal, len(envelopes) - 1


def _held_by_key_and_destination(store: OutboxStore, queue: OutboxQueue) -> dict[tuple[str, str], list[Row]]:
    groups: dict[tuple[str, str], list[Row]] = {}
    for row in store.held(queue):
        groups.setdefault((row[1], destination_of(queue.destination, row)), []).append(row)
    return groups
