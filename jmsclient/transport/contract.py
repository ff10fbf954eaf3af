"""The backend contract. A backend pushes batches of arrivals to the core, which returns settlements and demand.

A backend owns its I/O and threads. It calls `Sink.delivered` in transport order, one call at a time per sink, and never under a
lock that `request`, `settle`, `drain` or `close` needs. `request`, `settle` and `handing_over` return at once. They may be
called from any thread, inside `Sink.delivered`, and on a dead receiver, which only counts and logs settlements as stale.

Blocking calls take a `deadline` on the connection's monotonic clock, or None for no limit. They wait on the caller's thread
without a lock, and raise RequestTimeoutError at the deadline. An event loop needs a thread for such a call unless it is written
with `@waits` from `jmsclient.concurrency.waits`.

A transport never reconnects. It calls `TransportListener.lost` once, and later requests raise ConnectionLostError. Unsupported
features raise UnsupportedFeatureError, which is the default. `jmsclient.transport.openings` defines the errors for brokers that
refuse a receiver or sender by closing the whole connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal, Protocol

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.destination import Destination, Queue, Topic
from jmsclient.errors import InvalidDestinationError, UnsupportedFeatureError
from jmsclient.message import Content, PlainContent, PropertyValue
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.redaction import redact

if TYPE_CHECKING:
    from jmsclient.transport.administration import Administration
    from jmsclient.transport.probe import ProbeReport, ProbeRequest

# -- what comes down: outcomes -----------------------------------------------------------------------------------------


class Verb(Enum):
    """The ways to settle a delivery."""

    ACCEPT = "accept"
    """Remove the message."""
    RELEASE = "release"
    """Requeue a message that the application never saw, in its original position and with its count unchanged."""
    RETRY = "retry"
    """Requeue a failed message in its original position, increment its count and apply the redelivery limit."""
    RETRY_ELSEWHERE = "retry_elsewhere"
    """Like RETRY, but do not offer the message to this receiver again."""
    DEAD_LETTER = "dead_letter"
    """Reject the message. `Capabilities.reject` says what the broker does with it."""
    EXPIRE = "expire"
    """Treat an unseen message as expired. If it is still valid by the broker's clock, offer it only to other receivers."""


_NO_PROPERTIES: Mapping[str, PropertyValue] = MappingProxyType({})


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """An explicit settlement. Only backends that declare `delayed_release` receive delays."""

    verb: Verb
    delay: float = 0.0
    """The session's redelivery delay in seconds. The destination's own delay overrides it."""
    back_off: float = 0.0
    """The minimum delay in seconds."""
    reason: str | None = None
    """A short explanation."""
    properties: Mapping[str, PropertyValue] = field(default_factory=lambda: _NO_PROPERTIES)
    """Properties to add to a dead-lettered copy."""


ACCEPT = Outcome(verb=Verb.ACCEPT)
RELEASE = Outcome(verb=Verb.RELEASE)
RETRY = Outcome(verb=Verb.RETRY)
RETRY_ELSEWHERE = Outcome(verb=Verb.RETRY_ELSEWHERE)
EXPIRE = Outcome(verb=Verb.EXPIRE)

# -- what goes up: arrivals ---------------------------------------------------------------------------------------------


class Arrival:
    """One delivery, represented by the same object from the socket to the settlement.

    Args:
        receiver: The receiver that delivers it.
        tag: Any value that the backend needs.
        content: The message.
        delivery_count: 1 for the first delivery, or -1 if unknown.
        persistent: Whether the broker stores the message durably.
        size: The size in bytes.
        count_derived: Whether the count was derived from a redelivered flag.
        settled: Whether it is already settled. The buffer also sets this for taken messages.
        expires_at: The wall clock time at which the message expires.
        locked_until: The monotonic time at which the broker's lock ends.
    """

    __slots__ = (
        "content",
        "count_derived",
        "delivery_count",
        "exceeded_limit",
        "expires_at",
        "handed_over",
        "locked_until",
        "order_key",
        "persistent",
        "receiver",
        "settled",
        "size",
        "tag",
    )
    order_key: str | None
    """Unset until a trigger caches the result of its `order_by` function here."""
    exceeded_limit: str
    """Unset unless that function met a limit, which this describes."""

    def __init__(
        self,
        receiver: Receiver,
        tag: Any,
        content: Content,
        *,
        delivery_count: int,
        persistent: bool,
        size: int,
        count_derived: bool = False,
        settled: bool = False,
        expires_at: float | None = None,
        locked_until: float | None = None,
    ) -> None:
        self.receiver = receiver
        self.tag = tag
        self.content = content
        self.delivery_count = delivery_count
        self.persistent = persistent
        self.size = size
        self.count_derived = count_derived
        self.settled = settled
        self.expires_at = expires_at
        self.locked_until = locked_until
        self.handed_over = False
        """Set by the core before the application sees the message. If it stays unsettled, the delivery counts only if this is
        set."""

    def __repr__(self) -> str:
        return f"<Arrival {self.content.message_id} count={self.delivery_count}{' settled' if self.settled else ''}>"


class Sink(Protocol):
    """The core's callbacks for one receiver."""

    def delivered(self, batch: list[Arrival]) -> None:
        """Take a batch of deliveries. Returns quickly, may call `request` and `settle`, and never raises.

        Args:
            batch: The deliveries in transport order.
        """

    def closed(self, error: Exception | None) -> None:
        """Report that the broker closed the receiver or refused to reopen it. Called once, after the last `delivered`.

        Args:
            error: The cause, if known.
        """

    def recall(self) -> None:
        """Release the kept messages in the buffer, as for a consumption pause. Demand is unchanged.

        Call it from any thread, without holding a lock. It never raises.
        """


class TransportListener(Protocol):
    """The core's callback for a lost connection."""

    def lost(self, error: Exception) -> None:
        """Report the loss, once, on a backend thread. Returns quickly and never raises.

        Args:
            error: The cause.
        """


# -- how to reach it ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True, slots=True)
class Endpoint:
    """A parsed URL. `address` is the part between scheme and `?`, without user information."""

    scheme: str
    address: str
    parameters: Mapping[str, str] = field(default_factory=dict, repr=False)
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    password_function: Callable[[], str] | None = field(default=None, repr=False)
    """Sets `password` before each connection attempt. Backends ignore it."""
    client_id: str | None = None
    clock: Clock = SYSTEM_CLOCK

    def __str__(self) -> str:
        """The endpoint for logs and errors: scheme and address, no user information."""
        url = f"{self.scheme}:{self.address}"
        return redact(url) if self.address else url

    def __repr__(self) -> str:
        return f"Endpoint({str(self)!r}, username={self.username!r}, client_id={self.client_id!r})"


SubscriptionKind = Literal["queue", "topic", "durable", "shared", "shared_durable", "browse"]


@dataclass(frozen=True, kw_only=True, slots=True)
class ReceiverSpec:
    """The parameters needed to open a receiver, or to reopen it after a reconnect."""

    destination: Destination
    selector: str | None = None
    kind: SubscriptionKind = "queue"
    """The receiver's type. "browse" delivers settled copies of a queue's available messages, without locking or counting them.
    Its drain returns once all messages that were visible at the start have arrived."""
    name: str | None = None
    """The name of a durable or shared subscription."""
    no_local: bool = False
    pre_settled: bool = False
    takes_all: bool = False
    """The core settles every message on arrival, because it reads ahead from a non-persistent destination.

    A backend with a reliable drain may then pre-settle, unless it reports its own read ahead default, which can still change
    the decision.
    """
    default_outcome: str | None = "accepted"
    resume: object = field(default=None, compare=False, repr=False)
    """After a reconnect, the previous receiver's `Receiver.resume_state`. It may come from another backend."""
    settled_together: bool = False
    """The application acknowledges any number of messages at once (CLIENT, DUPS_OK), so `max_unsettled` must not apply."""
    read_ahead: bool = False
    """The core takes non-persistent messages on arrival, so a backend may acknowledge them before it delivers them.

    If the receiver reports its own read ahead default, that can still change the decision.
    """
    pool_role: Literal["first", "spare"] | None = None
    """Set if receivers of this source, each with its own transacted session, are added while the others are busy.

    A backend then keeps no messages for a busy one. If it is short of sessions, it may let a spare one wait for a session.
    """


@dataclass(frozen=True, kw_only=True, slots=True)
class Peer:
    """The connected broker's `product` and `version`."""

    product: str
    version: str
    server: tuple[str, int] | None = field(default=None, compare=False)
    """The connected host and port, or None without a network connection."""


class Receipt:
    """Confirms that the broker has a message, as durably as requested.

    Args:
        message_id: The message's id at the broker.
    """

    __slots__ = ("message_id",)

    def __init__(self, message_id: str) -> None:
        self.message_id = message_id


# -- the rooms of a backend ---------------------------------------------------------------------------------------------


class Receiver(ABC):
    """Receives from one destination. It starts without demand, so nothing arrives before `request`."""

    default_read_ahead = DefaultReadAhead.UNKNOWN
    """The destination's read ahead default. This and the next two attributes are set once the receiver is open."""
    error_destination: Destination | None = None
    """The destination's dead letter queue, or None if unknown."""
    redelivery_delay = 0.0
    """The destination's minimum redelivery delay in seconds, if known."""
    may_drop_released = False
    """Messages were waiting when the receiver opened, and the broker may delete those that are released too often."""
    release_counts = False
    """This destination marks a released message as redelivered or counts it towards a delivery limit, even if the connection
    declares `release_without_count`."""
    read_ahead_note = ""
    """A sentence about the provider's own read ahead, which `ReadAhead.explain` appends."""
    hold_limit: float | None = None
    """This destination's value of `Capabilities.hold_limit`, once known. Ignored if the provider has no limit."""
    resume_state: object = None
    """Backend state for the receiver that replaces this one after a reconnect, such as a stream position."""
    hand_over_waits = False
    """`handing_over` waits for another process, so an event loop must not call it directly."""

    @property
    def present(self) -> Receiver | None:
        """The receiver on the current connection. A backend returns itself; the reconnecting wrapper returns None during an
        outage."""
        return self

    @abstractmethod
    def request(self, count: int) -> None:
        """Allow more messages to arrive.

        Args:
            count: The number to add to the demand.
        """

    @abstractmethod
    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Settle deliveries and set their `settled` flag. Skips settled ones and those of a dead receiver.

        A crash may lose a pending settlement, in which case the message is redelivered.

        Args:
            arrivals: The deliveries.
            outcome: The outcome for all of them.
        """

    def accept(self, arrival: Arrival) -> None:
        """Settle one delivery with ACCEPT. AUTO mode calls this per message, so a backend may add a fast path.

        Args:
            arrival: The delivery.
        """
        self.settle((arrival,), ACCEPT)

    def handing_over(self, arrivals: Sequence[Arrival]) -> None:  # noqa: B027  a default that is right for most backends
        """Record deliveries so that they count even if the process is killed. Called only with `records_hand_over`.

        Args:
            arrivals: Persistent deliveries that the application is about to see.
        """

    def drain(self, deadline: float | None) -> None:
        """Cancel all demand and wait until the sink has every message in transit. Nothing more arrives before `request`.

        Args:
            deadline: The monotonic time at which to stop waiting.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            RequestTimeoutError: The broker did not respond in time.
        """
        raise UnsupportedFeatureError("this broker cannot drain a receiver")

    def withdraw(self) -> int:
        """Cancel as much demand as is possible at once. Messages in transit still arrive, and count as cancelled demand.

        The core calls this inside `Sink.delivered` if messages are larger than expected, and in place of an unavailable
        `drain`. On a browser it may be called during a drain, and may end it.

        Returns:
            The amount of cancelled demand.
        """
        return 0

    def refuse(self, arrivals: Sequence[Arrival]) -> int | None:
        """Atomically requeue deliveries that do not fit the buffer, and all later ones, in order and uncounted.

        Called only inside `Sink.delivered`.

        Args:
            arrivals: The end of the current batch.

        Returns:
            The amount of cancelled demand, excluding `arrivals`. None if unsupported: they stay delivered, and the backend must
            bound the excess in another way.
        """
        return None

    @abstractmethod
    def close(self, deadline: float | None) -> None:
        """Close the receiver. Idempotent. Nothing is delivered after it returns.

        Unsettled deliveries stay with the session if `close_returns_unsettled` is "at_session_end". Otherwise they are
        requeued, and counted only if `handed_over`.

        Args:
            deadline: The monotonic time at which to stop waiting.
        """


class Begun(ABC):
    """A pending batch from `Sender.begin`. Use it on the thread that began it."""

    ids: Sequence[str]
    """The message ids."""
    size: int
    """The approximate total size in bytes."""

    @property
    @abstractmethod
    def failed(self) -> bool:
        """Whether `finish` is already known to fail."""

    @abstractmethod
    def finish(self, *, room_deadline: float | None, confirm_timeout: float | None) -> list[Receipt]:
        """Wait for the confirmations. Call this once per batch, in the order of `begin`.

        Args:
            room_deadline: When to stop waiting for quota or credit. Nothing more is sent after it.
            confirm_timeout: Seconds to wait, from the write or from this call, whichever is later.

        Returns:
            One receipt per message, in order.

        Raises:
            JmsClientError: As for `Sender.send`.
        """

    @abstractmethod
    def stop(self) -> None:
        """Cancel the messages that are not written yet. `finish` reports them."""


class Sender(ABC):
    """Sends to one destination."""

    most_ahead = 0
    """The current limit on the total bytes pending through `begin`. 0 means that only `send` is available."""

    def begin(self, messages: Sequence[PlainContent]) -> Begun:
        """Queue messages behind all earlier ones, without waiting. Called only within `most_ahead`.

        Args:
            messages: The contents to send. The backend owns them from now on, so do not change them.

        Returns:
            The pending batch.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support pipelined sends")

    @abstractmethod
    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> list[Receipt]:
        """Send messages in a pipeline and wait for their confirmations.

        Args:
            messages: The contents to send. The backend owns them from now on, so do not change them.
            room_deadline: When to stop waiting for quota or credit. Nothing more is sent after it.
            confirm_timeout: Seconds to wait for the confirmation of a written message.

        Returns:
            One receipt per message, in order.

        Raises:
            ResourceAllocationError: `room_deadline` passed before anything was sent.
            SendError: Some messages were not sent or not confirmed in time.
            DestinationPausedError: Production or insertion is paused.
        """

    def close(self, deadline: float | None) -> None:  # noqa: B027  a default that is right for most backends
        """Close the sender. Idempotent.

        Args:
            deadline: The monotonic time at which to stop waiting.
        """


class TransportSession(ABC):
    """A group of receivers and senders.

    In a transacted session, sends and ACCEPT outcomes join the transaction. Other outcomes take effect at once.
    """

    @abstractmethod
    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> Receiver:
        """Open a receiver.

        Args:
            spec: What to receive.
            sink: Where to deliver it.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            A receiver without demand.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            InvalidSelectorError: The selector is invalid.
            UnsupportedFeatureError: The broker does not support the request.
        """

    @abstractmethod
    def open_sender(self, destination: Destination, deadline: float | None) -> Sender:
        """Open a sender.

        Args:
            destination: The queue or topic.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The sender.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
        """

    def serves(self, receiver: Receiver) -> bool:
        """Check whether a receiver's deliveries can still be settled.

        Args:
            receiver: The receiver.

        Returns:
            False only after a reconnect, so always True in a backend.
        """
        return True

    def enlist(self, arrival: Arrival) -> None:  # noqa: B027  a backend sees the accept itself
        """Note that the core is about to accept a delivery in the open transaction.

        Args:
            arrival: The delivery.
        """

    def flush(self, deadline: float | None) -> None:  # noqa: B027  a default that is right for most backends
        """Wait until all earlier settlements are as durable as the broker makes them.

        Args:
            deadline: The monotonic time at which to stop waiting.
        """

    def commit(self, deadline: float | None) -> None:
        """Commit the sends and accepts atomically. The next transaction starts empty, even after an error.

        Args:
            deadline: The monotonic time at which to stop waiting.

        Raises:
            TransactionRolledBackError: Nothing took effect, for example because the connection broke before the commit was
                written.
            TransactionInDoubtError: The outcome is unknown.
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support transactions")

    def rollback(self, *, redelivery_delay: float, deadline: float | None) -> None:
        """Discard the transaction's sends, and requeue its accepted messages in place with incremented counts.

        Other deliveries and demand do not change; the core drains the receivers first. The next transaction starts empty.

        Args:
            redelivery_delay: Seconds before redelivery. Used only if the backend declares `delayed_release`.
            deadline: The monotonic time at which to stop waiting.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support transactions")

    def unsubscribe(self, name: str, deadline: float | None) -> None:
        """Delete a durable subscription and its messages.

        Args:
            name: The subscription's name.
            deadline: The monotonic time at which to stop waiting.

        Raises:
            IllegalStateError: The subscription has an open receiver.
            InvalidDestinationError: The subscription does not exist.
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support durable subscriptions")

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        """Create a destination that lasts until `delete_temporary` or the end of the connection.

        Any client may send to it. Receivers of other connections get InvalidDestinationError, if the broker can detect them.

        Args:
            kind: "queue" or "topic".
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The destination.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support temporary destinations")

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        """Delete a temporary destination and its messages. Idempotent.

        Args:
            destination: The queue or topic.
            deadline: The monotonic time at which to stop waiting.

        Raises:
            IllegalStateError: The destination has an open receiver.
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support temporary destinations")

    @abstractmethod
    def close(self, deadline: float | None) -> None:
        """Close the session with its receivers and senders, and roll back an open transaction. Idempotent.

        All unsettled deliveries are requeued without delay, and counted only if `handed_over`.

        Args:
            deadline: The monotonic time at which to stop waiting.
        """


class NotAQueueError(InvalidDestinationError):
    """The destination is a topic, an exchange or an address without a queue, so a confirmed message may be stored nowhere."""

    @classmethod
    def of(cls, destination: Destination) -> NotAQueueError:
        """Create the error for this destination."""
        return cls(f"{destination.address} is not a queue, so the broker may confirm a message and store it nowhere")


class Transport(ABC):
    """One live connection. Thread-safe."""

    peer: Peer
    """The connected broker."""
    capabilities: Capabilities
    """The broker's features."""
    backups: Sequence[Endpoint] = ()
    """The brokers that the peer announced as its backups."""
    in_process: bool = False
    """The broker runs in this process, so state that is not stored, such as a pause, ends with it."""
    error_destination: Destination | None = Queue("DLQ")
    """The dead letter queue, unless a queue or trigger names another. None if clients cannot access it."""

    @abstractmethod
    def open_session(self, *, transacted: bool, deadline: float | None) -> TransportSession:
        """Open a session.

        Args:
            transacted: Whether sends and accepts are transactional.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The session.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            ConnectionLostError: The connection is lost.
        """

    def check_queue(self, destination: Destination, messages: Sequence[Content], deadline: float | None) -> Destination:
        """Check that a confirmed send puts messages on a queue. Call it before a copy replaces its original.

        Args:
            destination: The queue or topic.
            messages: The messages that will be sent.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The destination to send to. It differs if senders and consumers must address the queue differently.

        Raises:
            NotAQueueError: The broker may confirm a message that it routes nowhere.
            JmsClientError: No sender can be opened there.
        """
        if isinstance(destination, Topic):
            raise NotAQueueError.of(destination)
        return destination

    def check_destination(self, destination: Destination, deadline: float | None) -> None:  # noqa: B027  optional
        """Check that messages can be sent to a destination, if the backend can tell without sending one.

        Args:
            destination: The queue or topic.
            deadline: The monotonic time at which to stop waiting.

        Raises:
            ConfigurationError: The destination is missing or forbidden.
        """

    def delivery_limit(self, destination: Destination, deadline: float | None) -> int | None:
        """Ask after how many deliveries the provider removes a message, like IBM MQ's BOTHRESH.

        Args:
            destination: The queue.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The limit, or None if there is none or the backend cannot tell.
        """
        return None

    def administration(self) -> Administration:
        """Access the broker's management API.

        Returns:
            The API for this connection.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
        """
        raise UnsupportedFeatureError("this broker does not support administration")

    @waits
    def ready(self, deadline: float | None) -> WaitSteps[None]:
        """Wait for the end of an outage. Raises ConnectionLostError where that does not come in time."""
        yield from ()  # a backend has a link until it is lost

    def reconnect_failure(self) -> str | None:
        """Return why reconnecting keeps failing, or None. Backends do not reconnect."""
        return None

    def lacking_receivers(self) -> list[str]:
        """The addresses whose receivers the provider has closed while the link lives, and that are not open again yet. A backend
        has none: it tells the sink."""
        return []

    def unreceivable_messages(self) -> list[str]:
        """Describe messages that can be neither delivered nor set aside.

        Returns:
            Per receiver, a description of the first such message and what to do about it.
        """
        return []

    def closing(self) -> None:  # noqa: B027  a backend has no outages
        """The connection is about to be closed: nobody waits for a lost link any longer. Returns at once."""

    @abstractmethod
    def close(self, deadline: float | None) -> None:
        """Close all sessions and the connection. Idempotent. Does not call `TransportListener.lost`.

        Args:
            deadline: The monotonic time at which to stop waiting.
        """


class Backend(ABC):
    """A backend's entry point. It is stateless and is constructed without arguments."""

    schemes: Sequence[str] = ()
    """The URL schemes that the backend serves."""
    clock: Clock | None = None
    """A clock that replaces the connection's clock in tests, or None."""

    @abstractmethod
    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        """Connect to the broker and complete the handshake.

        Args:
            endpoint: The parsed broker URL.
            listener: Notified if the connection is lost.
            deadline: The monotonic time at which to stop waiting.

        Returns:
            The open transport.

        Raises:
            ConnectionLostError: The broker is unreachable.
            ConfigurationError: The endpoint is invalid.
            StoreError: A store file is unusable.
        """

    def probe(self, endpoint: Endpoint, request: ProbeRequest) -> ProbeReport:
        """Measure the broker's behavior with test messages, in under a minute and without consuming other messages.

        Args:
            endpoint: The parsed broker URL.
            request: The probe's settings.

        Returns:
            The measurements.

        Raises:
            ConfigurationError: No queue is available for the probe.
            UnsupportedFeatureError: The backend has no probe.
            JmsClientError: As for `connect`.
        """
        raise UnsupportedFeatureError(
            f"the {endpoint.scheme}: backend has nothing to measure; its capabilities are fixed and documented"
        )
