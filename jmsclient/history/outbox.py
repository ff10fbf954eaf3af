"""The contract for storing outgoing messages in a history until a relay has sent them.

Each trigger has one ordered queue per destination; messages with a key count a RabbitMQ exchange as one destination. A relay
leases a queue for one batch. Every batch starts at the head, so relays that overlap after a lease has expired repeat messages,
but never change the order in which they first arrive.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

APPLICATION = ""
"""The trigger name under which application code stores its messages. No trigger can have it."""
BATCH_MESSAGES = 1000
BATCH_BYTES = 2 << 20
"""A batch ends with the message that reaches this size."""

Row = tuple[int, str, bytes]
"""A message's position in its queue, its key (empty if it has none) and its envelope. Positions are never reused."""


class OutboxQueue(NamedTuple):
    """Identifies the messages from one trigger to one destination."""

    trigger: str
    destination: str


@dataclass(frozen=True, slots=True)
class OutboxBacklog:
    """The unsent messages from one trigger to one destination. `trigger` is empty for application code.

    `age` is the seconds since the oldest `waiting` message was stored. `refused` messages are set aside, and `held` ones have the
    key of a refused message. SQL stores estimate counts above 10,000.
    """

    trigger: str
    destination: str
    waiting: int
    refused: int
    held: int
    age: float


@dataclass(frozen=True, slots=True)
class RefusedMessage:
    """A message that the broker refused permanently. `jmsclient.outbox.records.read` reads `envelope`."""

    queue: OutboxQueue
    position: int
    key: str
    envelope: bytes
    reason: str


class OutboxStore(ABC):
    """The outgoing messages of one namespace, which `Complete.outgoing` adds. They never expire.

    Thread-safe. Every call may raise HistoryUnavailableError and is safe to repeat.
    """

    def prepare(self) -> None:  # noqa: B027  only SQL needs it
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

    def waiting(self, triggers: Collection[str]) -> list[str]:
        """List those of `triggers` that have waiting messages. Cheap enough to poll, even for many triggers."""
        return [trigger for trigger in triggers if self.destinations(trigger)]

    @abstractmethod
    def take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        """Lease a queue for `lease` seconds and return its first batch, or None if another owner has the lease.

        Messages with the key of a refused message become held and are left out. Call `settle` even after an empty batch.
        """

    @abstractmethod
    def settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        """Delete the `sent` positions, set the `refused` ones aside with their reasons, and end the owner's lease."""

    @abstractmethod
    def backlog(self, trigger: str) -> list[OutboxBacklog]:
        """Count the unsent messages per destination."""

    @abstractmethod
    def refused(self, queue: OutboxQueue, limit: int) -> list[RefusedMessage]:
        """List the oldest refused messages."""

    @abstractmethod
    def resolve(self, message: RefusedMessage, *, retry: bool) -> None:
        """Return a refused message to its position, or delete it. The messages held behind it wait again."""
