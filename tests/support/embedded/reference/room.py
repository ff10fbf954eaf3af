"""Reference models of quotas, blocked sends and topics (IF-31, T1 to T3)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from tests.support.embedded.reference.place import Message, Place, Session


@dataclass(eq=False)
class Room:
    """A quota, with its limits, its member queues and its blocked sends in order of arrival."""

    messages_maximum: int
    bytes_maximum: int
    fifo: bool = True
    members: list[Place] = field(default_factory=list)
    waiters: list[Waiter] = field(default_factory=list)

    def fits_ever(self, message: Message) -> bool:
        return 0 not in (self.messages_maximum, self.bytes_maximum) and not 0 <= self.bytes_maximum < message.size

    def must_wait(self) -> bool:
        return self.fifo and not all(one.held_back for one in self.waiters)

    def fitting(self, messages: Sequence[Message]) -> int:
        """Return how many of the leading `messages` fit into the quota now."""
        there = [one for place in self.members for one in place.messages]
        number, size = len(there), sum(one.size for one in there)
        for index, message in enumerate(messages):
            number, size = number + 1, size + message.size
            if not self.fits_ever(message) or 0 <= self.messages_maximum < number or 0 <= self.bytes_maximum < size:
                return index
        return len(messages)


@dataclass(eq=False)
class Waiter:
    """A send that may be blocked by a quota."""

    place: Place
    session: Session
    left: list[Message]
    deadline: float | None
    entered: int = 0
    ended: str = ""
    """How the wait ended: `entered`, `timeout`, `closed`, `lost` or `repointed`. Empty while the send is blocked."""

    @property
    def held_back(self) -> bool:
        """Whether an insertion pause blocks this send. Such a send does not block the sends behind it."""
        return self.place.paused("insertion")


@dataclass(eq=False)
class TopicModel:
    flags: set[str] = field(default_factory=set)
    subscriptions: list[Place] = field(default_factory=list)
    wants: dict[Place, str | None] = field(default_factory=dict)
    """The colour that each subscription selects."""
