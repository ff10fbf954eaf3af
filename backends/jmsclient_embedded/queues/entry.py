"""Records for a queued message and for its owner.

A queue may hold millions of entries, so they use slots and store nothing that can be computed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from jmsclient.message import DEFAULT_PRIORITY, Content, PlainContent
from jmsclient.selector import Selector
from jmsclient.transport.contract import Arrival, Receiver
from jmsclient_embedded.queues.selection import Selection
from jmsclient_embedded.settings import PRIORITIES
from jmsclient_embedded.states import TRANSACTION, MessageState

if TYPE_CHECKING:
    from jmsclient_embedded.queues.queue import MessageQueue
    from jmsclient_embedded.queues.transaction import SessionTransaction


class MessageOwner:
    """The owner of unsettled messages: a consumer, or the session that inherited them from a closed consumer (IF-8, IF-9).

    Attributes:
        selection: The visible messages that match the consumer's selector, or None if it has no selector.
        transacted: Whether the held messages are part of a transaction.
        transaction: That transaction, or None while it is being committed.
        process: The id of the owner's process, if known.
    """

    __slots__ = ("held", "name", "number", "process", "queue", "selection", "transacted", "transaction")

    def __init__(
        self, queue: MessageQueue, number: int, name: str, selector: Selector | None = None, *, transacted: bool = False
    ) -> None:
        self.queue = queue
        self.number = number
        self.name = name
        self.transacted = transacted
        self.transaction: SessionTransaction | None = None
        self.process: int | None = None
        self.held: dict[int, QueueEntry | UnwrappedDelivery] = {}
        self.selection = None if selector is None else Selection(selector, number)

    def entries(self) -> list[QueueEntry]:
        """Return the entries of the held messages, creating an entry for each `UnwrappedDelivery`."""
        return [message if isinstance(message, QueueEntry) else message.tag for message in self.held.values()]


class QueueEntry:
    """One message on one queue.

    Attributes:
        count: The number of completed deliveries to the application.
        delivery: The `Arrival` of the current delivery, or None.
        excluded_owners: The numbers of the owners that must not receive the message again, or None.
        stored: Whether the message has a row in the store.
        marked: Whether the delivery journal records a delivery that the row does not count yet.
        unit: The name of the message's unit of order, or None.
        transacted: Whether the message was sent in a transaction that is still open.
    """

    __slots__ = (
        "content",
        "count",
        "delivery",
        "excluded_owners",
        "expires_at",
        "marked",
        "owner",
        "persistent",
        "priority",
        "sequence",
        "size",
        "state",
        "stored",
        "transacted",
        "unit",
    )

    def __init__(self, sequence: int, content: Content, *, count: int = 0, stored: bool = False) -> None:
        if type(content) is PlainContent:  # the common case; attribute access is three times faster than `header`
            priority: int | None = content.priority
            persistent = content.persistent
            expires_at = content.expiration
            self.size = content.size
        else:
            priority, persistent, expires_at = map(content.header, ("priority", "persistent", "expiration"))
            self.size = getattr(content, "size", 0)
        self.sequence = sequence
        self.content = content
        if priority is None:
            priority = DEFAULT_PRIORITY
        self.priority = priority if 0 <= priority < PRIORITIES else min(max(priority, 0), PRIORITIES - 1)
        self.persistent = bool(persistent)
        self.expires_at: float | None = expires_at
        self.count = count
        self.stored = stored
        self.marked = False
        self.transacted = False
        self.state: MessageState | None = None
        self.owner: MessageOwner | None = None
        self.delivery: Any = None
        self.excluded_owners: frozenset[int] | None = None
        self.unit: str | None = None

    @property
    def state_name(self) -> str:
        """The name of the message's state, as administration displays it."""
        if self.state is None:
            return ""
        in_transaction = self.transacted if self.state is MessageState.SEND else self.owner is not None and self.owner.transacted
        return self.state.value + (TRANSACTION if in_transaction else "")

    def __repr__(self) -> str:
        return f"<QueueEntry {self.sequence} {self.state_name} count={self.count}>"


class UnwrappedDelivery(Arrival):
    """The first delivery of a plain message for which no `QueueEntry` has been created.

    The delivery takes the place of the entry in `MessageOwner.held`. Reading `tag` creates the entry. A message that is simply
    accepted never needs an entry. `tag`, `entry` and `owner` are guarded by the broker's lock.

    `entry` is None until `tag` is read. `owner` is None once the message has been accepted without an entry.
    """

    __slots__ = ("entry", "owner")
    entry: QueueEntry | None
    owner: MessageOwner | None

    @property
    def tag(self) -> QueueEntry:
        if self.entry is None:
            assert isinstance(self.content, PlainContent)
            self.entry = entry = QueueEntry(self.content.sequence, self.content)
            entry.state = MessageState.GONE if self.owner is None else MessageState.RECEIVE
            if self.owner is not None:
                entry.owner, entry.delivery = self.owner, self
                self.owner.held[entry.sequence] = entry
        return self.entry


def deliveries(contents: Iterable[PlainContent], receiver: Receiver, owner: MessageOwner) -> list[Arrival]:
    """Create an `UnwrappedDelivery` for each message in `contents`, and record that `owner` holds it.

    This is a hot path, so it assigns the attributes directly instead of calling the constructor.
    """
    arrivals: list[Arrival] = []
    new = UnwrappedDelivery.__new__
    held = owner.held
    for content in contents:
        delivery = new(UnwrappedDelivery)
        delivery.receiver = receiver
        delivery.content = content
        delivery.delivery_count = 1
        delivery.persistent = content.persistent
        delivery.size = content.size
        delivery.settled = delivery.count_derived = delivery.handed_over = False
        delivery.expires_at = delivery.locked_until = delivery.entry = None
        delivery.owner = owner
        held[content.sequence] = delivery
        arrivals.append(delivery)
    return arrivals


def is_stored(arrival: Arrival) -> bool:
    """Return whether the delivered message has a row in the store."""
    return type(arrival) is not UnwrappedDelivery and arrival.tag.stored is True


_PRIORITIES = frozenset(range(PRIORITIES))


def new_entries(contents: Iterable[Content], stored: Iterable[bool], next_sequence: Callable[[], int]) -> list[QueueEntry]:
    """Create an entry with a new sequence number for each message. `stored` has one flag per message.

    This is the hot path for stored messages. It assigns the attributes directly, which is twice as fast as the constructor.
    """
    entries: list[QueueEntry] = []
    new = QueueEntry.__new__
    for content, has_row in zip(contents, stored, strict=True):
        if type(content) is not PlainContent or content.priority not in _PRIORITIES:
            entries.append(QueueEntry(next_sequence(), content, stored=has_row))
            continue
        entry = new(QueueEntry)
        entry.sequence = next_sequence()
        entry.content = content
        entry.priority = content.priority
        entry.persistent = content.persistent
        entry.size = content.size
        entry.expires_at = content.expiration
        entry.count = 0
        entry.stored = has_row
        entry.marked = entry.transacted = False
        entry.state = entry.owner = entry.delivery = entry.excluded_owners = entry.unit = None
        entries.append(entry)
    return entries
