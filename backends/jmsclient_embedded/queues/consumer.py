"""The broker's state for a consumer (demand and pending deliveries) and for the session that it belongs to.

The broker's lock guards everything here. `sink.delivered` is called outside the lock, by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from jmsclient.transport.brokers.default_outcome import DefaultOutcome
from jmsclient.transport.contract import Arrival, Receiver, Sink
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.transaction import SessionTransaction


class BrokerConsumer:
    """The broker's state for one receiver.

    `pre_settled` is the default outcome of a consumer whose messages are delivered pre-settled, and None for any other consumer.
    `browse_cursor` holds the messages to show if the receiver is a browser.
    """

    __slots__ = (
        "broker_session",
        "browse_cursor",
        "closing",
        "demand",
        "dispatch_queue",
        "has_demand",
        "idle_callbacks",
        "is_pushing",
        "outbox",
        "owner",
        "pre_settled",
        "push_thread_id",
        "receiver",
        "sink",
    )

    def __init__(
        self,
        dispatch_queue: DispatchQueue,
        owner: MessageOwner,
        broker_session: BrokerSession,
        receiver: Receiver,
        sink: Sink,
        *,
        pre_settled: DefaultOutcome | None = None,
        browse_cursor: Iterator[QueueEntry] | None = None,
    ) -> None:
        self.dispatch_queue = dispatch_queue
        self.owner = owner
        self.broker_session = broker_session
        self.receiver = receiver
        self.sink = sink
        self.pre_settled = pre_settled
        self.browse_cursor = browse_cursor
        self.demand = 0
        self.has_demand = False
        """Whether the consumer is in its queue's `ready_consumers`."""
        self.outbox: list[Arrival] = []
        self.is_pushing = False
        """Whether a thread is delivering to the sink or is about to. That thread also delivers any newly assigned messages."""
        self.push_thread_id: int | None = None
        """The id of the thread that is running `sink.delivered`, or None."""
        self.closing = False
        self.idle_callbacks: list[Callable[[], None]] = []
        """The callbacks to run once, under the lock, when the current delivery has finished."""


@dataclass(eq=False, slots=True)
class BrokerSession:
    """The broker's state for one session.

    Attributes:
        origin: Identifies the session's connection, for no-local subscriptions.
        transaction: The current transaction, or None if the session is not transacted.
        process: The id of the process that uses the session, if known.
        inherited: The message owners of closed consumers, whose unsettled messages now belong to the session.
    """

    name: str
    origin: object = None
    transaction: SessionTransaction | None = None
    process: int | None = None
    consumers: set[BrokerConsumer] = field(default_factory=set)
    inherited: list[MessageOwner] = field(default_factory=list)
    closing: bool = False
    close_callbacks: list[Callable[[], None]] = field(default_factory=list)
    """The callbacks to run under the lock once all consumers have closed and their messages are requeued."""
