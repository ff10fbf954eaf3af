"""Converts messages to and from their stored form."""

from __future__ import annotations

import hashlib
import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple, TypedDict
from uuid import UUID, uuid4

from jmsclient.clock import SYSTEM_CLOCK, Clock, Duration
from jmsclient.destination import EXCHANGE_PREFIXES, Destination, parse_destination
from jmsclient.errors import ConfigurationError, InvalidDestinationError, MessageFormatError
from jmsclient.history.commands import DelayedOutgoing, Outgoing
from jmsclient.history.ids import MAX_ID_BYTES
from jmsclient.history.outbox import LATEST_DUE, EnvelopeSearch, Row
from jmsclient.instrumentation import instruments
from jmsclient.jms.sending.outgoing import build_content, with_overrides
from jmsclient.message import Message, MessageKind, PlainContent, PropertyValue
from jmsclient.message.commit_groups import commit_group
from jmsclient.message.envelope import EnvelopeContent, decode, encode, replace_expiry
from jmsclient.outbox.brokers import with_brokers, without_brokers
from jmsclient.transport.contract import Peer

_PEER = Peer(product="outbox", version="")
_EXCHANGE = re.compile(f"queue:///(?:{'|'.join(EXCHANGE_PREFIXES)})[^/]+")
"""The pattern for the address of a RabbitMQ exchange, without its routing key.

Several routing keys may lead to the same queue. All messages to an exchange that have an ordering key therefore share one outbox
queue.
"""
_QUEUE_PREFIX = re.compile("^queue:////(?:queues|queue|amq/queue)/(?=.)")
"""The pattern for the prefixes with which a RabbitMQ address can name a queue."""
_ROUTE_PREFIX = b"to "
"""The prefix of an optional line before the envelope. The line holds the message's route if it differs from the queue's name.

The route is not a header, because older relays would ignore a new header and send the message to the wrong queue manager. Older
relays cannot decode this line, so they mark the message as refused instead.
"""
_MIN_TIME_TO_LIVE = 0.001
"""The least that a message has left when it is sent, because a broker takes 0 ms for no expiry."""
_SEND_OPTIONS = ("persistent", "priority", "time_to_live", "delivery_delay")
_HEADERS = ("properties", "correlation_id", "reply_to", "type", "content_type", "content_encoding")


class MessageOptions(TypedDict, total=False):
    """The keyword arguments that `Outbox.send` shares with `MessageProducer.send`."""

    kind: MessageKind | None
    properties: Mapping[str, PropertyValue] | None
    correlation_id: str | None
    reply_to: str | Destination | None
    type: str | None
    content_type: str | None
    content_encoding: str | None
    persistent: bool | None
    priority: int | None
    time_to_live: Duration | None
    """The time to live in seconds, counted from this call, or from the end of the delay. The relay deletes an expired message."""
    delivery_delay: Duration | None
    """The delivery delay in seconds, counted from when the message is stored. The relay keeps the message until then."""


def new_content(destination: Destination, body: object, options: Mapping[str, Any], clock: Clock = SYSTEM_CLOCK) -> PlainContent:
    """Build a message from `MessageOptions`. Raises TypeError, ConfigurationError or MessageFormatError."""
    if unknown := options.keys() - MessageOptions.__annotations__.keys():
        raise TypeError(f"send() has no argument {min(unknown)}=")
    headers: dict[str, Any] = {name: options.get(name) for name in _HEADERS}
    kind = options.get("kind")
    message = with_overrides(body, **headers) if isinstance(body, Message) and kind is None else Message(body, kind=kind, **headers)
    send_options = {name: options[name] for name in _SEND_OPTIONS if options.get(name) is not None}
    return build_content(message, destination=destination, message_id=f"ID:{uuid4()}", now=clock.wall(), **send_options)


def to_record(
    destination: Destination, content: PlainContent, key: object, *, store_delays: bool = True, brokers: Sequence[str] = ()
) -> Outgoing:
    """Add a `uuid` and the current trace context to a message that lacks them, and encode it.

    With `store_delays`, the delivery time moves from the message to the record. A relay whose clock is behind then cannot ask the
    broker for the rest of the delay, which the broker might refuse. `brokers` has the addresses of the message's broker, if known.
    """
    expires_at = None if content.expiration is None else _end_of_life(content)
    if store_delays and (due := content.delivery_time) is not None:
        content.delivery_time = None
        return DelayedOutgoing.of(_record(destination, content, key, brokers, expires_at), min(due, LATEST_DUE))
    return _record(destination, content, key, brokers, expires_at)


def _end_of_life(content: PlainContent) -> float:
    """Return the Unix time at which a message expires, if its time to live begins after its delay."""
    assert content.expiration is not None
    assert content.timestamp is not None
    return content.expiration + (0.0 if content.delivery_time is None else content.delivery_time - content.timestamp)


def _record(
    destination: Destination, content: PlainContent, key: object, brokers: Sequence[str], expires_at: float | None
) -> Outgoing:
    assert content.message_id is not None
    content.add_properties({"uuid": content.message_id.removeprefix("ID:")})
    if (tracer := instruments.tracer) is not None:
        with tracer.sending(_PEER, destination) as span:
            span.inject([content])
    queue, implies_route = (destination.route, True) if key is None else _ordered_queue(destination)
    if brokers:  # the route is always stored, because an older relay would take the whole name for the destination
        queue, implies_route = with_brokers(queue, brokers), False
    prefix = b"" if implies_route else b"%b%b\n" % (_ROUTE_PREFIX, destination.route.encode())
    envelope = encode(content) if expires_at is None else replace_expiry(encode(content), expires_at)
    return Outgoing(queue, "" if key is None else _stored_key(str(key)), prefix + envelope)


def _ordered_queue(destination: Destination) -> tuple[str, bool]:
    """Return the outbox queue of a message with a key, and whether a relay finds the route without a line for it."""
    address = plain_address(destination.address)
    if exchange := _EXCHANGE.match(address):
        return exchange[0], destination.route == destination.address
    return address, destination.route == address


@lru_cache(maxsize=1024)
def plain_address(uri: str) -> str:
    """Return the canonical address of a destination URI. Messages with an ordering key are queued under this address."""
    # An invalid URI is kept as it is. The relay reports the error when it sends the message.
    with suppress(InvalidDestinationError):
        uri = parse_destination(uri).address
    return _QUEUE_PREFIX.sub("queue:///", uri).replace("queue:////exchange/", "queue:////exchanges/", 1)


class OutboxRow(NamedTuple):
    """A store's `Row` with named fields."""

    position: int
    key: str
    envelope: bytes


def named_rows(rows: Iterable[Row]) -> list[OutboxRow]:
    """Name the fields of rows from a store, which may return plain tuples."""
    return list(map(OutboxRow._make, rows))


def destination_of(queue: str, row: Row) -> str:
    """Return the destination to which a row of this outbox queue is sent."""
    _, key, envelope = row
    if envelope.startswith(_ROUTE_PREFIX):
        return envelope[len(_ROUTE_PREFIX) : envelope.find(b"\n")].decode(errors="replace")
    if key and _EXCHANGE.match(queue):
        with suppress(MessageFormatError):  # Ignore an invalid envelope here, because `from_record` raises the error later.
            return str(decode(envelope).header("destination"))
    return without_brokers(queue)


def is_addressed_to(destination: str, address: str) -> bool:
    """Return whether a message's destination is the canonical `address`, or a routing key of the exchange at `address`."""
    plain = plain_address(destination)
    return plain == address or ((exchange := _EXCHANGE.match(plain)) is not None and exchange[0] == address)


def redirected(envelope: bytes, target: Destination) -> bytes:
    """Return a stored message that the relay sends to `target`, whichever queue holds it. Raises MessageFormatError."""
    content = read(envelope).plain()
    content.destination = target.address
    return b"%b%b\n%b" % (_ROUTE_PREFIX, target.route.encode(), encode(content))


def expiry_of(envelope: bytes) -> float | None:
    """Return the Unix time at which a stored message expires. Return None if its time to live, if any, begins when it is sent."""
    if b'"expires_at"' in envelope:
        with suppress(MessageFormatError):  # the send reports the error
            return read(envelope).expires_at
    return None


def without_expiry(envelope: bytes) -> bytes:
    """Return a stored message whose time to live begins when it is sent. Raises MessageFormatError."""
    start = envelope.find(b"\n") + 1 if envelope.startswith(_ROUTE_PREFIX) else 0
    return envelope[:start] + replace_expiry(envelope[start:], None)


def split_expired(rows: list[OutboxRow], now: float) -> tuple[list[OutboxRow], list[OutboxRow]]:
    """Return the rows that can still be sent at the Unix time `now`, and the expired ones."""
    expired = {row.position: row for row in rows if (end := expiry_of(row.envelope)) is not None and end <= now}
    return [row for row in rows if row.position not in expired] if expired else rows, list(expired.values())


def read(envelope: bytes) -> EnvelopeContent:
    """Decode a stored message. Raises MessageFormatError."""
    return decode(envelope.partition(b"\n")[2] if envelope.startswith(_ROUTE_PREFIX) else envelope)


def uuid_of(row: Row) -> str:
    """Return the name by which an operator selects a stored message."""
    position, _, envelope = row
    with suppress(MessageFormatError):
        return str(read(envelope).properties().get("uuid"))
    return f"unreadable-{position}"


def commit_group_of(row: OutboxRow) -> str | None:
    """Return the name of a stored message's commit group, or None."""
    if b'"commit_group"' in row.envelope:
        with suppress(MessageFormatError):  # the send reports the error
            return commit_group(from_record(row.envelope, 0.0))
    return None


def commit_units(rows: Sequence[OutboxRow]) -> list[list[OutboxRow]]:
    """Join the rows of each commit group. Every other row is a unit of its own."""
    units: dict[object, list[OutboxRow]] = {}
    for row in rows:
        units.setdefault(commit_group_of(row) or row.position, []).append(row)
    return list(units.values())


def uuid_search(uuid: str | UUID) -> EnvelopeSearch:
    """Return the search for the stored messages with this `uuid` property. Raises ConfigurationError."""
    if not isinstance(uuid, str | UUID) or not uuid:
        raise ConfigurationError(f"uuid={uuid!r}: expected the text that sending the message returned")
    wanted = str(uuid)

    def matches(envelope: bytes) -> bool:
        with suppress(MessageFormatError):
            return str(read(envelope).properties().get("uuid")) == wanted
        return False

    # The property may be a number, which the envelope holds without quotes.
    text = wanted if re.fullmatch(r"[-+.e0-9]+", wanted) else f'"uuid":{json.dumps(wanted, ensure_ascii=False)}'
    return EnvelopeSearch(text.encode("utf-8", "surrogatepass"), matches)


def from_record(envelope: bytes, now: float) -> PlainContent:
    """Decode a message for sending. It gets the time to live that is left at the Unix time `now`. Raises MessageFormatError."""
    stored = read(envelope)
    content = stored.plain()
    if content.expiration and (expires_at := stored.expires_at) is not None:
        content.expiration = max(expires_at, now + _MIN_TIME_TO_LIVE)
    elif content.expiration and content.timestamp:  # an operator has retried it, or a release up to 0.19.0 has stored it
        content.expiration += now - content.timestamp
    content.timestamp = now  # backends compute the remaining time to live and delay from the timestamp
    if type(content.content_type) is str:
        content.content_type = sys.intern(content.content_type)  # lets the AMQP encoder reuse the previous message's headers
    if content.delivery_time is not None and content.delivery_time <= now:
        content.delivery_time = None
    return content


def _stored_key(key: str) -> str:
    if 0 < len(key) <= MAX_ID_BYTES and key.isprintable():
        return key
    return hashlib.sha256(key.encode("utf-8", "surrogatepass")).hexdigest()
