"""A reference model of one queue or subscription, using plain lists without indexes, batches or threads.

The broker chooses which receiver gets a message, so the model reads that choice from the real deliveries. It then checks that the
receiver was eligible, that the message was its first eligible message, and that no receiver with demand is left waiting.

The model follows docs/reference/in-flight.md ("States", T4 to T17) and the rules IF-7, IF-13 to IF-15, IF-33 and IF-34.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.transport.contract import Arrival
from jmsclient_embedded.settings import QueueSettings

UNHELD = ("visible", "ordered", "delayed", "paused")


@dataclass(eq=False)
class Message:
    """A message on one queue of the model."""

    id: str
    priority: int
    persistent: bool
    size: int
    colour: str
    group: str
    expires_at: float | None
    birth: float | None
    sequence: int = 0
    stored: bool = False
    """Whether the message has a row in the store and survives a restart."""
    unit: str | None = None
    count: int = 0
    state: str = "new"
    due: float | None = None
    """The monotonic time at which the redelivery delay ends."""
    why: int = 0
    """The size in bytes of the failure properties of a dead letter, which is included in `size`."""
    in_transaction: bool = False
    """Whether the message was sent in a transaction that is still open."""
    owner: Taker | None = None
    arrival: Arrival | None = None
    barred: list[Taker] = field(default_factory=list)

    def copy(self) -> Message:
        made = Message(self.id, self.priority, self.persistent, self.size, self.colour, self.group, self.expires_at, self.birth)
        made.why = self.why
        return made

    @property
    def handed_over(self) -> bool:
        return self.arrival is not None and self.arrival.handed_over

    @property
    def shown_as(self) -> str:
        part_of_one = self.in_transaction if self.state == "send" else self.owner is not None and self.owner.session.transacted
        return self.state + ("+transaction" if part_of_one else "")


@dataclass(eq=False)
class Session:
    """A session of the model, with the messages that its open transaction has sent and accepted."""

    name: str
    transacted: bool
    connection: int
    takers: list[Taker] = field(default_factory=list)
    sent: list[tuple[Place, list[Message]]] = field(default_factory=list)
    accepted: list[Message] = field(default_factory=list)
    broken: bool = False
    """Whether an operator has settled a message of the transaction, so that it can only roll back."""


@dataclass(eq=False)
class Taker:
    """A receiver of the model. `arrived` returns all deliveries to the sink of the real receiver."""

    name: str
    place: Place
    session: Session
    colour: str | None
    arrived: Callable[[], Sequence[Arrival]]
    pre_settled: bool = False
    """Whether messages are removed when they are delivered (at most once, DO-1)."""
    demand: int = 0
    seen: int = 0
    open: bool = True

    def next_id(self) -> str | None:
        """Return the id of the next real delivery that the model has not recorded yet, or None."""
        arrived = self.arrived()
        return None if self.seen >= len(arrived) else str(arrived[self.seen].content.message_id)

    def may_have(self, message: Message) -> bool:
        return self not in message.barred and (self.colour is None or self.colour == message.colour)

    @property
    def shown_as(self) -> str:
        """The owner name of the receiver's messages, which is the session's name after the receiver closes (IF-9)."""
        return self.name if self.open else self.session.name


@dataclass(eq=False)
class Place:
    """A queue, or one subscription of a topic."""

    name: str
    settings: QueueSettings
    stored: bool = True
    messages: list[Message] = field(default_factory=list)
    flags: set[str] = field(default_factory=set)
    above: tuple[set[str], ...] = ()
    takers: list[Taker] = field(default_factory=list)
    heads: dict[str, Message] = field(default_factory=dict)
    numbers: dict[str, int] = field(default_factory=dict)
    gone: bool = False
    destination: str | None = None
    """The URI of the topic, if this queue is a subscription."""

    @property
    def address(self) -> str:
        return self.destination or f"queue:///{self.name}"

    def paused(self, what: str) -> bool:
        return any(what in flags for flags in (self.flags, *self.above))

    def add_to(self, what: str, number: int) -> None:
        self.numbers[what] = self.numbers.get(what, 0) + number

    # -- adding and removing messages ------------------------------------------------------------------------------------

    def enter(self, messages: Sequence[Message], wall: float) -> None:
        """Add messages to the queue and count them as received (T5, T7)."""
        for one in messages:
            self.messages.append(one)
            self.add_to("messages_received", 1)
            self.add_to("bytes_received", one.size)
            one.in_transaction = False
            one.unit = one.group if self.settings.unit_of_order is not None else None
            if one.birth is not None and one.birth > wall:
                one.state = "delayed"
            else:
                self.show(one)

    def show(self, message: Message) -> None:
        """Make a message visible, unless an insertion pause or its unit of order withholds it."""
        message.due = None
        if self.paused("insertion"):
            message.state = "paused"
            return
        message.state = "visible"
        if message.unit is not None and self.heads.setdefault(message.unit, message) is not message:
            message.state = "ordered"
        self.numbers["messages_high"] = max(self.numbers.get("messages_high", 0), len(self.current))
        self.numbers["bytes_high"] = max(self.numbers.get("bytes_high", 0), sum(one.size for one in self.current))

    def leave(self, messages: Sequence[Message], how: str) -> None:
        """Remove messages and make the next message of each affected unit visible (IF-34)."""
        for one in messages:
            self.messages.remove(one)
            one.state, one.owner, one.arrival = "gone", None, None
            self.add_to(how, 1)
            self.add_to("bytes_removed", one.size)
        for one in messages:
            if one.unit is not None and self.heads.get(one.unit) is one:
                del self.heads[one.unit]
                behind = [other for other in self.in_state("ordered") if other.unit == one.unit]
                if behind:
                    first = min(behind, key=lambda other: other.sequence)
                    first.state = "visible"
                    self.heads[one.unit] = first

    # -- queries ---------------------------------------------------------------------------------------------------------

    def in_state(self, *states: str) -> list[Message]:
        return [one for one in self.messages if one.state in states]

    @property
    def current(self) -> list[Message]:
        return self.in_state("visible", "ordered")

    @property
    def visible(self) -> list[Message]:
        """The visible messages in delivery order: by priority, then in send order."""
        return sorted(self.in_state("visible"), key=lambda one: (-one.priority, one.sequence))

    def described(self) -> list[tuple[object, ...]]:
        """Return each message as administration lists it, with the visible messages first and in order."""
        others = [one for one in self.messages if one.state != "visible"]
        return [
            (
                one.id,
                one.shown_as,
                None if one.owner is None else one.owner.shown_as,
                one.count + one.handed_over,
                one.priority,
                one.persistent,
                one.size,
            )
            for one in (*self.visible, *others)
        ]

    def statistics(self, blocked: int) -> DestinationStatistics:
        pending = [one for one in self.messages if one.state not in ("visible", "ordered")]
        held = self.in_state("receive")
        transacted = [one for one in held if one.owner is not None and one.owner.session.transacted]
        delayed = self.in_state("delayed")
        kinds = PendingByKind(
            unborn=sum(one.due is None for one in delayed),
            uncommitted_sent=len(self.in_state("send")),
            uncommitted_received=len(transacted),
            unacknowledged=len(held) - len(transacted),
            redelivery_delay=sum(one.due is not None for one in delayed),
            paused=len(self.in_state("paused")),
        )
        insertion = self.paused("insertion")
        counted: dict[str, Any] = dict(self.numbers)
        return DestinationStatistics(
            messages_current=len(self.current),
            messages_pending=len(pending),
            bytes_current=sum(one.size for one in self.current),
            bytes_pending=sum(one.size for one in pending),
            consumers_current=len(self.takers),
            pending_by_kind=kinds,
            blocked_senders=blocked,
            production_paused=self.paused("production"),
            insertion_paused=insertion,
            consumption_paused=self.paused("consumption"),
            **counted,
        )
