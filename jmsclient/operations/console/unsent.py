"""Lists the outbox messages that are neither sent nor refused, such as those that a full queue blocks (TR-82, OP-9).

They are only shown. A relay may be sending them, so the console's actions do not take them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from jmsclient.history.outbox import BATCH_MESSAGES, OutboxBacklog, OutboxQueue, OutboxStore, RefusedMessage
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


@dataclass(frozen=True, slots=True)
class WaitingQueue:
    """An outbox queue with waiting messages, and the first batch of them."""

    backlog: OutboxBacklog
    first: dict[MessageKey, UnsentMessage]


def waiting_queues(deployment: Deployment) -> list[WaitingQueue]:
    """Return the queues that have waiting messages, oldest first. Raises HistoryUnavailableError."""
    queues = [WaitingQueue(backlog, _waiting(store, queue)) for store, queue, backlog in _backlogs(deployment) if backlog.waiting]
    return sorted((queue for queue in queues if queue.first), key=lambda queue: -queue.backlog.age)


def unsent_by_key(deployment: Deployment, gaps: list[str]) -> dict[MessageKey, UnsentMessage]:
    """Return the held messages, and the first waiting and delayed ones. Add a sentence to `gaps` if there are more."""
    messages: dict[MessageKey, UnsentMessage] = {}
    for store, queue, backlog in _backlogs(deployment):
        waiting = _waiting(store, queue) if backlog.waiting else {}
        held = [UnsentMessage(store, RefusedMessage(queue, *row, HELD)) for row in (store.held(queue) if backlog.held else ())]
        messages |= waiting | {key_of(message): message for message in held}
        if waiting and backlog.waiting > len(waiting):
            name = short_name(without_brokers(queue.destination))
            gaps.append(f"Of the outbox for {name}, the search has read only the first {pluralize(len(waiting), 'message')}.")
    for store in deployment.outboxes():
        for trigger in store.triggers():
            messages |= (delayed := _delayed(store, trigger))
            if len(delayed) >= BATCH_MESSAGES:
                gaps.append(f"Only the {BATCH_MESSAGES:,} delayed outbox messages that are due first were searched.")
    return messages


def _backlogs(deployment: Deployment) -> Iterator[tuple[OutboxStore, OutboxQueue, OutboxBacklog]]:
    """Yield each queue once, although two stores may use the same tables."""
    unique = {
        OutboxQueue(trigger, backlog.destination): (store, backlog)
        for store in deployment.outboxes()
        for trigger in store.triggers()
        for backlog in store.backlog(trigger)
    }
    return ((store, queue, backlog) for queue, (store, backlog) in unique.items())


def _waiting(store: OutboxStore, queue: OutboxQueue) -> dict[MessageKey, UnsentMessage]:
    messages = (UnsentMessage(store, RefusedMessage(queue, *row, WAITING)) for row in store.peek(queue))
    return {key_of(message): message for message in messages}


def _delayed(store: OutboxStore, trigger: str) -> dict[MessageKey, UnsentMessage]:
    """Return the first delayed messages. They have no position yet, so their content identifies them."""
    delayed = store.delayed(trigger, BATCH_MESSAGES)
    messages = (UnsentMessage(store, RefusedMessage(each.queue, 0, each.key, each.envelope, DELAYED)) for each in delayed)
    return {MessageKey(REFUSED, message.uuid, trigger, digest(message.stored)): message for message in messages}
