"""The interface for storing outgoing messages in a history until a relay has sent them.

Each trigger has one ordered queue per destination. For messages with a key, a RabbitMQ exchange counts as one destination. A relay
leases a queue for one batch, and every batch starts at the head of the queue. If two relays overlap after a lease has expired, they
send some messages twice, but never change the order in which messages first arrive.

A delayed message is stored outside the queues. When it is due, a relay appends it to its queue.
The caller supplies the time, so that a test's clock applies to every store.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from jmsclient.errors import UnsupportedFeatureError

APPLICATION = ""
"""The trigger name under which application code stores its messages. No real trigger can have this name."""
BATCH_MESSAGES = 1000
BATCH_BYTES = 2 << 20
"""The size limit of a batch in bytes. The message that reaches the limit is the last in its batch."""
LATEST_DUE = 253_370_764_800.0
"""The latest Unix time at which a message can be due: the start of the year 9999."""

Row = tuple[int, str, bytes]
"""A message's position in its queue, its key (empty if it has none) and its envelope.

Positions are never reused, and a later message of the same trigger has a higher one, also in another queue.
"""


class OutboxQueue(NamedTuple):
    """Identifies the messages from one trigger to one destination."""

    trigger: str
    destination: str


@dataclass(frozen=True, slots=True)
class OutboxBacklog:
    """The unsent messages from one trigger to one destination. `trigger` is empty for application code.

    `age` is the seconds since the oldest `waiting` message was stored. `refused` counts the messages that the broker rejected, and
    `held` the messages that wait behind a refused message with the same key. SQL stores estimate counts above 10,000.
    `delayed` counts the messages that the relay keeps until their `delivery_delay` ends. They add to `age` only once they are due.
    """

    trigger: str
    destination: str
    waiting: int
    refused: int
    held: int
    age: float
    delayed: int = 0


@dataclass(frozen=True, slots=True)
class RefusedMessage:
    """A message that the broker refused permanently. Decode `envelope` with `jmsclient.outbox.records.read`."""

    queue: OutboxQueue
    position: int
    key: str
    envelope: bytes
    reason: str


@dataclass(frozen=True, slots=True)
class DelayedMessage:
    """A message that joins its queue at the Unix time `due`. Decode `envelope` with `jmsclient.outbox.records.read`."""

    queue: OutboxQueue
    key: str
    envelope: bytes
    due: float


class EnvelopeSearch(NamedTuple):
    """Selects the envelopes that `matches` accepts. They all contain `text`, so a server can filter by it first."""

    text: bytes
    matches: Callable[[bytes], bool]


class OutboxStore(ABC):
    """The outgoing messages of one namespace, which `Complete.outgoing` adds. They never expire.

    Thread-safe. Every call may raise HistoryUnavailableError and is safe to repeat.
    """

    supports_delays = False
    """Whether the store accepts a `DelayedOutgoing`, and implements `next_due`, `release_due`, `delayed` and `count_delayed`.

    Otherwise the relay sends a delayed message at once, and the broker must apply the delay.
    """

    def prepare(self) -> None:  # noqa: B027  # only SQL stores need preparation
        """Create the storage. Raises ConfigurationError if it is missing and must not be created."""

    def other_namespaces(self) -> list[str]:
        """List the other namespaces that have unsent messages, if the storage is shared. On Redis this scans the keys."""
        return []

    @abstractmethod
    def triggers(self) -> list[str]:
        """List the triggers that have unsent messages. On Redis this scans the keys."""

    @abstractmethod
    def destinations(self, trigger: str) -> list[str]:
        """List the destinations that have waiting messages. Cheap enough to poll."""

    def all_destinations(self, trigger: str) -> list[str]:
        """List the destinations that have waiting or refused messages. A relay calls this for each batch with keys."""
        return [backlog.destination for backlog in self.backlog(trigger)]

    def in_use(self, triggers: Collection[str]) -> list[str]:
        """Return the members of `triggers` that may have unsent messages of any kind. Cheap enough to poll, even for many."""
        return list(triggers)

    def waiting(self, triggers: Collection[str]) -> list[str]:
        """Return the members of `triggers` that have waiting messages. Cheap enough to poll, even for many triggers."""
        return [trigger for trigger in triggers if self.destinations(trigger)]

    @abstractmethod
    def take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        """Lease a queue for `lease` seconds and return its first batch, or None if another owner has the lease.

        A message with the same key as a refused message is held back and left out of the batch. Call `settle` even after an empty
        batch.
        """

    @abstractmethod
    def settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        """Delete the `sent` positions, mark the `refused` positions with their reasons, and end the owner's lease."""

    @abstractmethod
    def backlog(self, trigger: str) -> list[OutboxBacklog]:
        """Count the queued messages per destination. Leaves `delayed` at 0, so that delayed messages cost a relay nothing."""

    @abstractmethod
    def refused(self, queue: OutboxQueue, limit: int) -> list[RefusedMessage]:
        """List the oldest refused messages."""

    @abstractmethod
    def resolve(self, message: RefusedMessage, *, retry: bool) -> bool:
        """Requeue a refused message at its old position, or delete it. Release the messages that were held behind it.

        Return False, and change nothing, if the message is no longer refused.
        """

    def is_taken(self, queue: OutboxQueue, grace: float) -> bool:
        """Return whether a lease has not been settled, and has not expired more than `grace` seconds ago. False if unknown."""
        return False

    def peek(self, queue: OutboxQueue) -> list[Row]:
        """Return a queue's first batch without sending it. This default takes a lease, and returns nothing while a relay has it."""
        rows = self.take(queue, "peek", 0.0)
        self.settle(queue, "peek", [], {})
        return rows or []

    def held(self, queue: OutboxQueue) -> list[Row]:
        """List the messages that wait behind a refused message."""
        return []

    def rewrite(self, queue: OutboxQueue, envelopes: Mapping[int, bytes]) -> None:
        """Replace the envelopes at these positions in one step. Only refused and held messages are changed."""
        raise UnsupportedFeatureError(f"{type(self).__name__} cannot change a message's destination")

    def delete_held(self, queue: OutboxQueue, positions: Sequence[int]) -> int:
        """Delete the messages at these positions if they are still held. Return their number."""
        raise UnsupportedFeatureError(f"{type(self).__name__} cannot delete held messages: it does not implement delete_held()")

    def cancel(self, search: EnvelopeSearch) -> bool:
        """Delete the matching delayed messages of all triggers. Return whether there were any, and none was released meanwhile.

        A concurrent `release_due` must not release a message that this call deletes.
        """
        raise UnsupportedFeatureError(f"{type(self).__name__} cannot cancel a delayed message: it does not implement cancel()")

    def next_due(self, triggers: Collection[str]) -> dict[str, float]:
        """Return the earliest due time of each member of `triggers` that has delayed messages. Cheap enough to poll."""
        return {}

    def release_due(self, trigger: str, now: float) -> int:
        """Append one batch of the messages that are due at the Unix time `now` to their queues, earliest first. Return its size."""
        return 0

    def delayed(self, trigger: str, limit: int) -> list[DelayedMessage]:
        """List the delayed messages that are due first."""
        return []

    def count_delayed(self, trigger: str) -> dict[str, tuple[int, float]]:
        """Return the number of delayed messages and the earliest due time, by destination. SQL stores read every index entry."""
        return {}

    def backlog_with_delayed(self, trigger: str, now: float) -> list[OutboxBacklog]:
        """Count all unsent messages per destination. A message that no relay has released by the Unix time `now` has an age."""
        return with_delayed(trigger, self.backlog(trigger), self.count_delayed(trigger), now)


def with_delayed(
    trigger: str, queued: Sequence[OutboxBacklog], delayed: Mapping[str, tuple[int, float]], now: float
) -> list[OutboxBacklog]:
    """Combine the results of `OutboxStore.backlog` and `OutboxStore.count_delayed`."""
    backlogs = {backlog.destination: backlog for backlog in queued}
    for destination, (count, due) in delayed.items():
        backlog = backlogs.get(destination) or OutboxBacklog(trigger, destination, 0, 0, 0, 0.0)
        backlogs[destination] = replace(backlog, delayed=count, age=max(backlog.age, now - due))
    return [backlogs[destination] for destination in sorted(backlogs)]
