"""Lists the outbox messages that are neither sent nor refused, such as those that a full queue blocks (TR-82, OP-9).

They are only shown. A relay may be sending them, so the console's actions do not take them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from jmsclient.history.outbox import BATCH_MESSAGES, OutboxBacklog, OutboxQueue, OutboxStore, RefusedMessage, Row
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MessageKey, digest
from jmsclient.operations.console.outbox import REFUSED, key_of
from jmsclient.operations.console.text import pluralize, short_name
from jmsclient.operations.refused_messages import Refusal
from jmsclient.outbox.brokers import without_brokers

UNSENT = "unsent"
"""The state of these messages. Their keys have the kind `REFUSED`, so that a link stays valid if the broker refuses one."""
WAITING = "It waits in the outbox until the broker confirms its send. The relay keeps trying, also while the destination is full."
HELD = "It waits in the outbox behind a refused message with the same key. Retry or drop that message."
DELAYED = "It waits in the outbox until its delay ends."


class UnsentMessage(Refusal):
    """A message in the form of a refusal, whose reason says what it waits for."""


class StoredQueue(NamedTuple):
    """An outbox queue with its store and its counts."""

    store: OutboxStore
    queue: OutboxQueue
    backlog: OutboxBacklog

    @property
    def name(self) -> str:
        """The id by which a page knows the queue."""
        return digest(self.queue)


class HeldMessages:
    """The messages that wait behind refused ones. A retry or a drop of those sends them. Raises HistoryUnavailableError."""

    def __init__(self, queues: Iterable[StoredQueue]) -> None:
        self._rows = {each.queue: (each.store, each.store.held(each.queue)) for each in queues if each.backlog.held}
        self._counts = Counter((queue, key) for queue, (_, rows) in self._rows.items() for _, key, _ in rows)

    def count_behind(self, refusals: Iterable[Refusal]) -> int:
        return sum(self._counts[each] for each in {(refusal.stored.queue, refusal.stored.key) for refusal in refusals})

    def first(self, queue: OutboxQueue, limit: int | None = None) -> dict[MessageKey, UnsentMessage]:
        if queue not in self._rows:
            return {}
        store, rows = self._rows[queue]
        return _by_key(store, queue, rows[:limit], HELD)


def stored_queues(deployment: Deployment, triggers: Collection[str] | None = None) -> list[StoredQueue]:
    """Return each queue once, although two stores may use the same tables. Without `triggers`, Redis scans all its keys."""
    unique = {
        OutboxQueue(trigger, backlog.destination): (store, backlog)
        for store in deployment.outboxes()
        for trigger in (store.triggers() if triggers is None else sorted(triggers))
        for backlog in store.backlog(trigger)
    }
    return [StoredQueue(store, queue, backlog) for queue, (store, backlog) in unique.items()]


def first_waiting(stored: StoredQueue, limit: int | None = None) -> dict[MessageKey, UnsentMessage]:
    """Return a queue's first waiting messages, and at most one batch. Raises HistoryUnavailableError."""
    store, queue, backlog = stored
    return _by_key(store, queue, store.peek(queue)[:limit], WAITING) if backlog.waiting else {}


def unsent_by_key(deployment: Deployment, gaps: list[str]) -> dict[MessageKey, UnsentMessage]:
    """Return the held messages, and the first waiting and delayed ones. Add a sentence to `gaps` if there are more."""
    messages: dict[MessageKey, UnsentMessage] = {}
    for stored in stored_queues(deployment):
        waiting = first_waiting(stored)
        messages |= waiting | HeldMessages([stored]).first(stored.queue)
        if waiting and stored.backlog.waiting > len(waiting):
            name = short_name(without_brokers(stored.queue.destination))
            gaps.append(f"Of the outbox for {name}, the search has read only the first {pluralize(len(waiting), 'message')}.")
    for store in deployment.outboxes():
        for trigger in store.triggers():
            messages |= (delayed := _delayed(store, trigger))
            if len(delayed) >= BATCH_MESSAGES:
                gaps.append(f"Only the {BATCH_MESSAGES:,} delayed outbox messages that are due first were searched.")
    return messages


def _by_key(store: OutboxStore, queue: OutboxQueue, rows: Iterable[Row], reason: str) -> dict[MessageKey, UnsentMessage]:
    messages = (UnsentMessage(store, RefusedMessage(queue, *row, reason)) for row in rows)
    return {key_of(message): message for message in messages}


def _delayed(store: OutboxStore, trigger: str) -> dict[MessageKey, UnsentMessage]:
    """Return the first delayed messages. They have no position yet, so their content identifies them."""
    delayed = store.delayed(trigger, BATCH_MESSAGES)
    messages = (UnsentMessage(store, RefusedMessage(each.queue, 0, each.key, each.envelope, DELAYED)) for each in delayed)
    return {MessageKey(REFUSED, message.uuid, trigger, digest(message.stored)): message for message in messages}
