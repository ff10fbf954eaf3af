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
class ModelMessage:
    """A message on one queue of the model."""

    id: str
    priority: int
    persistent: bool
    size: int
    colour: str
    group: str
    expires_at: float | None
    delivery_time: float | None
    sequence: int = 0
    stored: bool = False
    """Whether the message has a row in the store and survives a restart."""
    unit: str | None = None
    count: int = 0
    state: str = "new"
    due: float | None = None
    """The monotonic time at which the redelivery delay ends."""
    failure_size: int = 0
    """The size in bytes of the failure properties of a dead letter, which is included in `size`."""
    in_transaction: bool = False
    """Whether the message was sent in a transaction that is still open."""
    owner: ModelReceiver | None = None
    arrival: Arrival | None = None
    excluded: list[ModelReceiver] = field(default_factory=list)

    def copy(self) -> ModelMessage:
        copied = ModelMessage(
            self.id, self.priority, self.persistent, self.size, self.colour, self.group, self.expires_at, self.delivery_time
        )
        copied.failure_size = self.failure_size
        return copied

    @property
    def handed_over(self) -> bool:
        return self.arrival is not None and self.arrival.handed_over

    @property
    def display_name(self) -> str:
        in_transaction = self.in_transaction if self.state == "send" else self.owner is not None and self.owner.session.transacted
        return self.state + ("+transaction" if in_transaction else "")


@dataclass(eq=False)
class ModelSession:
    """A session of the model, with the messages that its open transaction has sent and accepted."""

    name: str
    transacted: bool
    connection: int
    receivers: list[ModelReceiver] = field(default_factory=list)
    sent: list[tuple[ModelQueue, list[ModelMessage]]] = field(default_factory=list)
    accepted: list[ModelMessage] = field(default_factory=list)
    broken: bool = False
    """Whether an operator has settled a message of the transaction, so that it can only roll back."""


@dataclass(eq=False)
class ModelReceiver:
    """A receiver of the model. `arrived` returns all deliveries to the sink of the real receiver."""

    name: str
    queue: ModelQueue
    session: ModelSession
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

    def is_eligible(self, message: ModelMessage) -> bool:
        return self not in message.excluded and (self.colour is None or self.colour == message.colour)

    @property
    def display_name(self) -> str:
        """The owner name of the receiver's messages, which is the session's name after the receiver closes (IF-9)."""
        return self.name if self.open else self.session.name


@dataclass(eq=False)
class ModelQueue:
    """A queue, or one subscription of a topic."""

    name: str
    settings: QueueSettings
    stored: bool = True
    messages: list[ModelMessage] = field(default_factory=list)
    flags: set[str] = field(default_factory=set)
    above: tuple[set[str], ...] = ()
    receivers: list[ModelReceiver] = field(default_factory=list)
    heads: dict[str, ModelMessage] = field(default_factory=dict)
    counters: dict[str, int] = field(default_factory=dict)
    deleted: bool = False
    destination: str | None = None
    """The URI of the topic, if this queue is a subscription."""

    @property
    def address(self) -> str:
        return self.destination or f"queue:///{self.name}"

    def paused(self, kind: str) -> bool:
        return any(kind in flags for flags in (self.flags, *self.above))

    def add_to(self, counter: str, number: int) -> None:
        self.counters[counter] = self.counters.get(counter, 0) + number

    # -- adding and removing messages ------------------------------------------------------------------------------------

    def enter(self, messages: Sequence[ModelMessage], wall: float) -> None:
        """Add messages to the queue and count them as received (T5, T7)."""
        for message in messages:
            self.messages.append(message)
            self.add_to("messages_received", 1)
            self.add_to("bytes_received", message.size)
            message.in_transaction = False
            message.unit = message.group if self.settings.unit_of_order is not None else None
            if message.delivery_time is not None and message.delivery_time > wall:
                message.state = "delayed"
            else:
                self.make_visible(message)

    def make_visible(self, message: ModelMessage) -> None:
        """Make a message visible, unless an insertion pause or its unit of order withholds it."""
        message.due = None
        if self.paused("insertion"):
            message.state = "paused"
            return
        message.state = "visible"
        if message.unit is not None and self.heads.setdefault(message.unit, message) is not message:
            message.state = "ordered"
        self.counters["messages_high"] = max(self.counters.get("messages_high", 0), len(self.current))
        self.counters["bytes_high"] = max(self.counters.get("bytes_high", 0), sum(message.size for message in self.current))

    def leave(self, messages: Sequence[ModelMessage], how: str) -> None:
        """Remove messages and make the next message of each affected unit visible (IF-34)."""
        for message in messages:
            self.messages.remove(message)
            message.state, message.owner, message.arrival = "gone", None, None
            self.add_to(how, 1)
            self.add_to("bytes_removed", message.size)
        for message in messages:
            if message.unit is not None and self.heads.get(message.unit) is message:
                del self.heads[message.unit]
                behind = [other for other in self.in_state("ordered") if other.unit == message.unit]
                if behind:
                    first = min(behind, key=lambda other: other.sequence)
                    first.state = "visible"
                    self.heads[message.unit] = first

    # -- queries ---------------------------------------------------------------------------------------------------------

    def in_state(self, *states: str) -> list[ModelMessage]:
        return [message for message in self.messages if message.state in states]

    @property
    def current(self) -> list[ModelMessage]:
        return self.in_state("visible", "ordered")

    @property
    def visible(self) -> list[ModelMessage]:
        """The visible messages in delivery order: by priority, then in send order."""
        return sorted(self.in_state("visible"), key=lambda message: (-message.priority, message.sequence))

    def describe(self) -> list[tuple[object, ...]]:
        """Return each message as administration lists it, with the visible messages first and in order."""
        others = [message for message in self.messages if message.state != "visible"]
        return [
            (
                message.id,
                message.display_name,
                None if message.owner is None else message.owner.display_name,
                message.count + message.handed_over,
                message.priority,
                message.persistent,
                message.size,
            )
            for message in (*self.visible, *others)
        ]

    def statistics(self, blocked: int) -> DestinationStatistics:
        pending = [message for message in self.messages if message.state not in ("visible", "ordered")]
        held = self.in_state("receive")
        transacted = [message for message in held if message.owner is not None and message.owner.session.transacted]
        delayed = self.in_state("delayed")
        kinds = PendingByKind(
            unborn=sum(message.due is None for message in delayed),
            uncommitted_sent=len(self.in_state("send")),
            uncommitted_received=len(transacted),
            unacknowledged=len(held) - len(transacted),
            redelivery_delay=sum(message.due is not None for message in delayed),
            paused=len(self.in_state("paused")),
        )
        insertion = self.paused("insertion")
        counted: dict[str, Any] = dict(self.counters)
        return DestinationStatistics(
            messages_current=len(self.current),
            messages_pending=len(pending),
            bytes_current=sum(message.size for message in self.current),
            bytes_pending=sum(message.size for message in pending),
            consumers_current=len(self.receivers),
            pending_by_kind=kinds,
            blocked_senders=blocked,
            production_paused=self.paused("production"),
            insertion_paused=insertion,
            consumption_paused=self.paused("consumption"),
            **counted,
        )
