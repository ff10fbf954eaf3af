"""Reference models of quotas, blocked sends and topics (IF-31, T1 to T3)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from tests.support.embedded.reference.queue import ModelMessage, ModelQueue, ModelSession


@dataclass(eq=False)
class ModelQuota:
    """A quota, with its limits, its member queues and its blocked sends in order of arrival."""

    messages_maximum: int
    bytes_maximum: int
    fifo: bool = True
    members: list[ModelQueue] = field(default_factory=list)
    waiters: list[ModelSend] = field(default_factory=list)

    def can_ever_fit(self, message: ModelMessage) -> bool:
        return 0 not in (self.messages_maximum, self.bytes_maximum) and not 0 <= self.bytes_maximum < message.size

    def must_wait(self) -> bool:
        return self.fifo and not all(waiter.is_paused for waiter in self.waiters)

    def fitting_count(self, messages: Sequence[ModelMessage]) -> int:
        """Return how many of the leading `messages` fit into the quota now."""
        present = [message for queue in self.members for message in queue.messages]
        number, size = len(present), sum(message.size for message in present)
        for index, message in enumerate(messages):
            number, size = number + 1, size + message.size
            if not self.can_ever_fit(message) or 0 <= self.messages_maximum < number or 0 <= self.bytes_maximum < size:
                return index
        return len(messages)


@dataclass(eq=False)
class ModelSend:
    """A send that may be blocked by a quota."""

    queue: ModelQueue
    session: ModelSession
    remaining: list[ModelMessage]
    deadline: float | None
    entered: int = 0
    ended: str = ""
    """How the wait ended: `entered`, `timeout`, `closed`, `lost` or `repointed`. Empty while the send is blocked."""

    @property
    def is_paused(self) -> bool:
        """Whether an insertion pause blocks this send. Such a send does not block the sends behind it."""
        return self.queue.paused("insertion")


@dataclass(eq=False)
class TopicModel:
    flags: set[str] = field(default_factory=set)
    subscriptions: list[ModelQueue] = field(default_factory=list)
    selectors: dict[ModelQueue, str | None] = field(default_factory=dict)
    """The colour that each subscription selects."""
