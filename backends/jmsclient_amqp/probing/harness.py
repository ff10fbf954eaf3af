"""Provides the queue and the clients that probe scenarios use.

Every probe message is marked. Any other message is released at once and ends the probe. Connections made here ignore the
broker's known quirks, except those needed to talk to it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final

from jmsclient.clock import Clock
from jmsclient.destination import Destination, Queue
from jmsclient.errors import ConnectionLostError, JmsClientError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.administration import Administration
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import ACCEPT, RELEASE, Arrival, Endpoint, Outcome, ReceiverSpec, Transport
from jmsclient.transport.probe import Value
from jmsclient_amqp.administration.factory import administration_of
from jmsclient_amqp.codec.header import Header, HeaderCache
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.products.profiles import ProductProfile

REQUEST_TIMEOUT: Final = 10.0
"""Seconds in which whatever is asked must be answered."""
SHORT_WAIT: Final = 1.0
"""Seconds after which something that is not expected counts as not coming."""
LONG_WAIT: Final = 4.0
"""Seconds that a story waits for what should come: a busy broker may take its time."""
MARKER_PROPERTY: Final = "jmsclient_probe"
ALL_CAPABILITIES: Final = Capabilities(
    take_on_arrival=True,
    release_without_count=True,
    delivery_count="exact",
    drain="yes",
    transactions=True,
    browse=True,
    selectors=True,
    delayed_delivery=True,
    priorities=True,
    topics=True,
    durable_subscriptions=True,
    shared_subscriptions=True,
)
Connect = Callable[..., Any]


def without_quirks(product: ProductProfile) -> ProductProfile:
    """The row as if nothing were known of how the broker treats messages."""
    return replace(
        product,
        modified=True,
        counts=True,
        first_acquirer=False,
        keeps_returned=False,
        forgets_what_it_sent=False,
        releases_unheard=False,
        drain_flushes_presettled=False,
    )


def header_of(arrival: Arrival) -> Header:
    """The header of a message as the broker wrote it."""
    raw = arrival.content.encoded() or b""
    return HeaderCache().header_at(raw, scan(raw).header)


class ForeignMessageError(Exception):
    """The queue has messages of others. No JmsClientError, for no story may take it for an answer of the broker."""


class _ProbeListener:
    """A listener: a link that is lost is noticed by whoever uses it."""

    def lost(self, error: Exception) -> None:
        """Nobody reconnects."""


class ProbeReceiver:
    """One receiver of a story, in a session of its own."""

    def __init__(self, harness: ProbeHarness, transport: Transport, spec: ReceiverSpec, *, transacted: bool = False) -> None:
        self._harness = harness
        self._destination = spec.destination
        self._clock = harness.clock
        self._token = harness.token
        self._wakeup = harness.clock.wakeup()
        self._received: list[Arrival] = []
        self._taken = 0
        self.error: Exception | None = None
        self.extra_credit = 0
        """How many more messages are asked for as soon as the first come, by the thread that reads: the others are on their way
        then."""
        self.session = transport.open_session(transacted=transacted, deadline=harness.deadline())
        try:
            self.receiver = self.session.open_receiver(spec, self, harness.deadline())
        except JmsClientError:
            self.session.close(harness.deadline())
            raise

    def delivered(self, batch: list[Arrival]) -> None:
        self._received += batch
        credit, self.extra_credit = self.extra_credit, 0
        if credit:
            self.receiver.request(credit)
        self._wakeup.wake()

    def closed(self, error: Exception | None) -> None:
        self.error = error or ConnectionLostError("the broker closed the link")
        self._wakeup.wake()

    def recall(self) -> None:
        """Nothing is given back here: a story settles what it has received in a moment."""

    def take(self, count: int, timeout: float = REQUEST_TIMEOUT, *, credit: int | None = None) -> list[Arrival]:
        """Up to `count` messages, of which `credit` (None: all) are asked for now; fewer where no more come `timeout` so many seconds.
        Raises StrangersError, and why the link broke."""
        if credit != 0:
            self.receiver.request(credit or count)
        deadline = self._clock.deadline(timeout)
        while len(self._received) < self._taken + count and self.error is None:
            remaining = self._clock.remaining(deadline)
            if remaining is not None and remaining <= 0:
                break
            self._wakeup.wait(remaining)
        arrivals = self._received[self._taken : self._taken + count]
        self._taken += len(arrivals)
        foreign = [arrival for arrival in arrivals if arrival.content.properties().get(MARKER_PROPERTY) != self._token]
        if foreign:
            self.receiver.settle(foreign, RELEASE)
            self.receiver.settle(arrivals, ACCEPT)
            raise ForeignMessageError(f"message {foreign[0].content.message_id} belongs to another application and was released")
        if not arrivals and self.error is not None:
            raise self.error
        return arrivals

    def drain(self, timeout: float) -> list[Arrival]:
        """Everything that comes until the broker has answered a drain."""
        self.receiver.drain(self._clock.deadline(timeout))
        return self.take(len(self._received) - self._taken, 0.0, credit=0)

    def settle(self, arrivals: list[Arrival], outcome: Outcome) -> None:
        """Settle these, and wait until the broker has worked that off."""
        for arrival in arrivals:
            arrival.handed_over = True
        self.receiver.settle(arrivals, outcome)
        self.session.flush(self._clock.deadline(REQUEST_TIMEOUT))
        if outcome is ACCEPT and self._destination == self._harness.queue:
            self._harness.expected_depth -= len(arrivals)

    def close(self) -> None:
        self.session.close(self._clock.deadline(REQUEST_TIMEOUT))


class ProbeHarness:
    """See the module."""

    def __init__(self, connect: Connect, endpoint: Endpoint) -> None:
        self.clock: Clock = endpoint.clock
        self.token = secrets.token_hex(8)
        self.queue: Destination = Queue(f"jmsclient.probe.{self.token}")
        self.expected_depth = 0
        """How many messages of ours should be on our queue; anything but 0 where that is not certain."""
        self.auto_created = False
        """The queue is there because we sent to it."""
        self.temporary = False
        """The queue goes with our connection."""
        self.dead_letter_queue: Queue | None = None
        """Where what was rejected goes, as far as that is known."""
        self.owns_dead_letter_queue = False
        """Nobody else's messages are where ours go when they are rejected."""
        self.administration: Administration | None = None
        """The administration that made our queue, and can delete it; None where there is none."""
        self.leftovers: list[str] = []
        self.product: ProductProfile
        """What the library goes by with this broker: this, and the capabilities."""
        self.capabilities: Capabilities
        self._connect = connect
        self._endpoint = endpoint
        self._sent_count = 0
        self.transport = self.connect()

    def assumed(self, name: str) -> Value:
        """What the library takes for granted, of one finding."""
        source = self.capabilities if hasattr(self.capabilities, name) else self.product
        value: Value = getattr(source, name, True)
        return value

    def deadline(self) -> float | None:
        return self.clock.deadline(REQUEST_TIMEOUT)

    def connect(self, client_id: str | None = None) -> Any:
        """Another connection, which takes nothing for granted."""
        transport = self._connect(replace(self._endpoint, client_id=client_id), _ProbeListener(), deadline=self.deadline())
        context = transport.context
        self.product, self.capabilities = context.product, context.capabilities
        context.product = without_quirks(context.product)
        context.capabilities = transport.capabilities = ALL_CAPABILITIES
        return transport

    def reconnect(self) -> None:
        """After something broke: the connection may be of no use any more."""
        with suppress(JmsClientError):
            self.transport.close(self.deadline())
        self.transport = self.connect()
        if self.administration is not None:
            self.administration = self.open_administration()
        if self.temporary:  # it went with its connection
            self.use_temporary_queue()
        self.expected_depth = -1
        self.purge()

    def open_administration(self) -> Administration:
        """The administration of the broker. Raises UnsupportedFeatureError where none is known."""
        return administration_of(self.transport.context, self.transport.open_session)

    def use_temporary_queue(self) -> None:
        """Have a queue that lives as long as our connection, and that others may not be able to take from."""
        self.queue = self.transport.create_temporary("queue", self.deadline())
        self.temporary = True

    # -- messages ---------------------------------------------------------------------------------------------------

    def spec(self, **spec: Any) -> ReceiverSpec:
        """What a receiver on our queue is to be, or on another destination that is named."""
        return ReceiverSpec(**{"destination": self.queue, **spec})

    def send(self, count: int = 1, *, session: Any = None, to: Destination | None = None, **fields: Any) -> list[str]:
        """So many messages in one go; `fields` are those of PlainContent, or calls that make one from the number. Their bodies."""
        send_session = session or self.transport.open_session(transacted=False, deadline=self.deadline())
        destination = to or self.queue
        contents = []
        for number in range(count):
            self._sent_count += 1
            values = {name: value(number) if callable(value) else value for name, value in fields.items()}
            properties = {MARKER_PROPERTY: self.token, **values.pop("properties", {})}
            message_id = f"ID:{self.token}-{self._sent_count}"
            values |= {"message_id": message_id, "properties": properties, "destination": destination.address}
            contents.append(PlainContent(kind=MessageKind.TEXT, body=str(self._sent_count), **values))
        sender = send_session.open_sender(destination, self.deadline())
        try:
            sender.send(contents, room_deadline=self.deadline(), confirm_timeout=REQUEST_TIMEOUT)
            self.expected_depth += count if to is None else 0
        finally:
            if session is None:
                send_session.close(self.deadline())
        return [str(content.body()) for content in contents]

    @contextmanager
    def open_receiver(self, transport: Any = None, *, transacted: bool = False, **spec: Any) -> Iterator[ProbeReceiver]:
        """A receiver on our queue, unless `spec` names another destination."""
        receiver = ProbeReceiver(self, transport or self.transport, self.spec(**spec), transacted=transacted)
        try:
            yield receiver
        finally:
            with suppress(JmsClientError):  # the broker has ended it already
                receiver.close()

    def purge(self) -> None:
        """Take what is left of ours, so that nothing of one measurement is met by the next. Where none should be, none is looked
        for."""
        if self.expected_depth:
            with self.open_receiver() as receiver:
                while arrivals := receiver.take(100, SHORT_WAIT / 2):
                    receiver.settle(arrivals, ACCEPT)
            self.expected_depth = 0
