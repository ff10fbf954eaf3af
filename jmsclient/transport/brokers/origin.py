"""Determines the destination that a dead letter came from.

If a worker dead-lettered the message, a property names its origin, and the broker has recorded no move. If the broker moved the
message, its properties are whatever the sender wrote, so only the broker's record of the move counts. A sender can forge such a
record too, but cannot remove the real record, so an origin is trusted only if all records agree.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import InvalidDestinationError, JmsClientError, MessageFormatError
from jmsclient.message.content import Content
from jmsclient.message.copy_rules import ORIGINAL_ID
from jmsclient.message.dead_letter import FAILED_AT, ORIGIN_PROPERTIES, ORIGINAL_DESTINATION
from jmsclient.transport.brokers.addresses import plain_destination

_ARTEMIS_MOVE_KEYS: Final = (
    ("x-opt-ORIG-ADDRESS", "x-opt-ORIG-QUEUE", "x-opt-ORIG-ROUTING-TYPE"),
    ("_AMQ_ORIG_ADDRESS", "_AMQ_ORIG_QUEUE", "_AMQ_ORIG_ROUTING_TYPE"),
)
_MULTICAST, _ANYCAST = 0, 1
_RABBITMQ_SOURCE_QUEUE_KEY: Final = "x-last-death-queue"
_MOVE_MARKER_PREFIXES: Final = ("dlqDeliveryFailureCause", "originalExpiration", "JMS_SUN_DMQ_", "JMS_BEA_DeliveryFailureReason")
"""The properties with which ActiveMQ Classic, OpenMQ and WebLogic mark a moved message without naming its queue."""
_DEAD_LETTER_SUFFIX: Final = "/$deadletterqueue"
"""The suffix that Service Bus appends to a queue's name to form the name of its dead letter queue."""


def original_id(content: Content) -> str | None:
    """Return the original id of a copied message if the provider has assigned it a new id, and otherwise None."""
    stated_id = content.properties().get(ORIGINAL_ID)
    return stated_id if isinstance(stated_id, str) else None


def first_id(content: Content) -> str | None:
    """Return the id that all deliveries of a message share. Artemis's client gives an AMQP message a new id at each delivery."""
    try:
        return original_id(content) or content.message_id
    except MessageFormatError:
        return content.message_id


@dataclass(frozen=True, slots=True)
class Origin:
    """The destination that a dead letter came from, and whether a worker rather than the broker dead-lettered it.

    The properties that describe the failure can be trusted only if `by_worker` is set.
    """

    destination: Destination
    by_worker: bool


@dataclass(frozen=True, slots=True)
class _Move:
    """A broker's record that it moved a message.

    `queue` is the source queue, or None if it is unknown or cannot be sent to. `aliases` holds the names of that queue.
    """

    queue: str | None = None
    aliases: tuple[str, ...] = ()
    subscription: str | None = None
    """The full name of the subscription's queue, if the message was moved from a subscription."""


def origin_of(content: Content, queue: Destination | None = None, *, hidden_moves: bool = False, marked: bool = False) -> Origin:
    """Return the origin of a dead letter.

    Args:
        content: The dead letter.
        queue: The queue that holds it, if known.
        hidden_moves: As in `Capabilities`.
        marked: The message has the broker's `Capabilities.move_marker`.

    Raises:
        InvalidDestinationError: The origin is unknown, cannot be trusted, or is not a plain destination.
        MessageFormatError: The message cannot be decoded.
    """
    properties = content.properties()
    stated_origin = properties.get(ORIGINAL_DESTINATION)
    if queue is not None and queue.name.lower().endswith(_DEAD_LETTER_SUFFIX):
        return Origin(Queue(queue.name[: -len(_DEAD_LETTER_SUFFIX)]), by_worker=False)
    moves = {*_moves(content)}
    if queue is not None:
        moves = {move for move in moves if queue.name not in move.aliases}  # ignore earlier moves out of this queue
        if marked or (hidden_moves and not _was_sent_to(content, queue)):
            moves.add(_Move())
    if not moves:
        if not isinstance(stated_origin, str):
            raise InvalidDestinationError("its original destination is unknown")
        return Origin(plain_destination(stated_origin), by_worker=True)
    source, *others = {move.queue for move in moves}
    if source is None or others:
        raise InvalidDestinationError("the broker moved it here, and has no reliable record of its queue")
    destination = plain_destination(Queue(source).address)
    # Earlier jmsclient versions copied the broker's records into the dead letters that they sent. So if the origin property and the
    # broker's record disagree, either may be forged or outdated.
    if (
        isinstance(stated_origin, str)
        and FAILED_AT in properties
        and plain_destination(stated_origin).name not in moves.pop().aliases
    ):
        raise InvalidDestinationError(
            f"it names {display_name(stated_origin)!r:.200} as its origin, but the broker recorded {display_name(destination)}"
        )
    return Origin(destination, by_worker=False)


def subscription_queue_of(content: Content) -> Destination | None:
    """Return the queue of the subscription from which Artemis moved a dead letter, if all of its records agree on that.

    The caller must check that the queue exists and that its backend can send to it.
    """
    names = {move.subscription for move in _moves(content)}
    name = names.pop() if len(names) == 1 else None
    return None if name is None else plain_destination(Queue(name).address)


def unproven_properties(content: Content, queue: Destination | None = None, **origin_options: bool) -> tuple[str, ...]:
    """Return the names of the properties to remove from a dead letter before it is moved to another queue.

    These properties state that a worker dead-lettered the message. Unless `origin_of` confirms that, a sender may have forged them,
    and the moved message could be mistaken for a worker's dead letter. `origin_options` are passed to `origin_of`.
    """
    try:
        by_worker = origin_of(content, queue, **origin_options).by_worker
    except JmsClientError:
        by_worker = False
    return () if by_worker else ORIGIN_PROPERTIES


def was_moved(content: Content) -> bool:
    """Return whether the message has a broker's record of a move."""
    return any(_moves(content))


def _moves(content: Content) -> Iterator[_Move]:
    wire = content.wire_details()
    annotations: Mapping[str, Any] = {} if wire is None else wire.annotations
    for fields in (content.properties(), annotations):
        for move_keys in _ARTEMIS_MOVE_KEYS:
            address, queue, routing_type = map(fields.get, move_keys)
            if address is not None or queue is not None:
                yield _artemis_move(address, queue, routing_type)
        if (queue := fields.get(_RABBITMQ_SOURCE_QUEUE_KEY)) is not None:
            yield _Move(str(queue), (str(queue),))
        if any(name.startswith(_MOVE_MARKER_PREFIXES) for name in fields):
            yield _Move()


def _artemis_move(address: object, queue: object, routing_type: object) -> _Move:
    """Interpret Artemis's record of a move.

    Only an anycast queue is a usable source. Not every client can send to a single subscription.
    """
    if not isinstance(address, str) or not isinstance(queue, str):
        return _Move()
    full_name = f"{address}::{queue}"
    if routing_type == _MULTICAST:
        return _Move(subscription=full_name)
    if address == queue:
        return _Move(queue, (queue, full_name))
    return _Move(full_name if routing_type == _ANYCAST else None, (address, queue, full_name))


def _was_sent_to(content: Content, queue: Destination) -> bool:
    """Return whether the message is addressed to `queue` and never expires, like a dead letter that a worker sent."""
    address = content.header("destination") or ""
    return address.rpartition("/")[2] == queue.address.rpartition("/")[2] and content.header("expiration") is None
