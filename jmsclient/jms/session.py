"""`Session`: creates consumers and producers, settles messages, runs transactions and starts the listener thread.

`inside` is a try-lock that holds the id of the calling thread; a second thread gets IllegalStateError. It is tested, set and
cleared with no call in between. CPython switches threads and runs signal handlers only after calls and at backward jumps, so an
exception from a signal handler cannot leave it held (IF-40). While a listener is set and the connection is started, `owner` is
the dispatcher thread.

A closed consumer's receiver stays open while it has unsettled messages or an open transaction (IF-9). A TRANSACTED session
accepts each message into the transaction before delivering it. A commit or rollback inside a listener therefore covers the
current message, which also stays in the transaction if the listener raises.

Rules RA-8, RA-20, RA-22, RA-24, RA-25, IF-14, IF-25, IF-27, IF-28, IF-36, IF-37, IF-39; Jakarta Messaging 3.1 sections 4.11,
6.2, 8.3 and 8.7.
"""

from __future__ import annotations

import logging
import threading
import warnings
import weakref
from _thread import get_ident
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Literal, TypeVar

from jmsclient.clock import SystemBell, earlier
from jmsclient.concurrency.waits import WaitSteps, apart, later, wait_here, waits
from jmsclient.destination import Destination, Queue, TemporaryQueue, TemporaryTopic, Topic, parse_destination
from jmsclient.errors import (
    CloseTimeout,
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    JmsClientError,
    RequestTimeoutError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.events import emit
from jmsclient.instrumentation import instruments
from jmsclient.jms.browser import QueueBrowser
from jmsclient.jms.consumer import LOOK_INTERVAL, MessageConsumer
from jmsclient.jms.core.context import Context
from jmsclient.jms.core.guard import CLOSE_SLACK, PER_CALL, Bells, CloseLimit, Timeout
from jmsclient.jms.producer import MessageProducer
from jmsclient.jms.receiving.acknowledgement import BY_APPLICATION, Unacknowledged, checked_mode, settle_by_receiver, when_asked
from jmsclient.jms.receiving.consumer_factory import (
    WantedConsumer,
    checked_at_most_once,
    checked_client_id,
    checked_default_outcome,
    checked_kind,
    checked_name,
    checked_owner,
    checked_prefetch,
    checked_selector,
    checked_topic,
    open_consumer,
)
from jmsclient.jms.receiving.dispatcher import dispatch_until_closed
from jmsclient.jms.receiving.hand_over import MessageListener
from jmsclient.jms.receiving.redelivery import HeldBack, retry_served
from jmsclient.jms.receiving.traced_consumer import TracedConsumer
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.message import Message
from jmsclient.options import AcknowledgeMode, ConsumerOptions, seconds
from jmsclient.prefetch.intake import Intake
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import (
    ACCEPT,
    RETRY,
    Arrival,
    Outcome,
    Receiver,
    ReceiverSpec,
    SubscriptionKind,
    Verb,
)

T = TypeVar("T")


class Session:
    """Creates consumers and producers, and settles their messages. Get one from `Connection.create_session`.

    Use a session from one thread at a time. Any thread may close the session or its consumers and producers, set listeners and
    read statistics. Leaving its `with` block closes it, which rolls back the uncommitted work of a TRANSACTED session.
    """

    # `jmsclient.aio` replaces these three types.
    consumer_type = MessageConsumer
    traced_consumer_type = TracedConsumer
    producer_type = MessageProducer

    _producers: tuple[ProducerCore, ...] = ()  # replaced whole, in the background only
    _complete = False  # nothing to close before it is

    def __init__(self, context: Context, acknowledge: AcknowledgeMode, *, redelivery_delay: float) -> None:
        self.context = context
        self.closed = False
        """Whether the session is closed."""
        self.inside = 0
        self.owner = 0
        self.calling: MessageConsumer | None = None
        self.taking = False
        """The dispatcher is inside, taking a message; not while it calls the listener."""
        self.clock = context.clock
        self.background = context.background
        self.request_timeout = context.request_timeout
        self.bell = Bells(context.clock)
        self._closing = False
        self._held: tuple[weakref.ref[MessageConsumer], ...] = ()  # replaced whole, in the background only
        self._dispatcher: threading.Thread | None = None
        self.acknowledge_mode = checked_mode(acknowledge, transactions=self.capabilities.transactions)
        """The session's `AcknowledgeMode`."""
        self.transacted = self.acknowledge_mode is AcknowledgeMode.TRANSACTED
        """Whether the mode is TRANSACTED."""
        self.redelivery_delay = redelivery_delay
        self.unacknowledged = Unacknowledged()
        self.held_back: HeldBack = {}
        """The messages that the client holds until their redelivery delay is over."""
        self.doomed = False
        """An exception interrupted a receive, so the transaction may hold an unseen message and can only be rolled back."""
        self._lingering: tuple[tuple[Intake, Receiver], ...] = ()  # closed consumers whose messages are still to be settled
        self._to_end: tuple[MessageConsumer, ...] = ()  # closed by another consumer's listener: ended after that call
        self.transport_session = context.transport.open_session(transacted=self.transacted, deadline=self.request_deadline())
        self._listening: tuple[MessageConsumer, ...] = ()  # these live on though the application forgot them
        self._complete = True

    @property
    def connection(self) -> Any:  # not annotated as Connection, because that module imports this one
        """The `Connection` that created this session. Deprecated: keep your own reference to it."""
        warnings.warn(
            "Session.connection is deprecated: keep your own reference to the connection", DeprecationWarning, stacklevel=2
        )
        return self.context

    @property
    def default_send_timeout(self) -> float:
        """The `send_timeout` of producers that do not set one, in seconds."""
        return self.context.default_send_timeout

    @property
    def capabilities(self) -> Capabilities:
        """The current broker's features. They may change after a failover."""
        return self.context.capabilities

    @property
    def started(self) -> bool:
        """The connection delivers; read live, so that a start during creation is never missed (IF-37)."""
        return self.context.started

    def hold(self, consumer: weakref.ref[MessageConsumer]) -> None:
        """Remember one more consumer, weakly, so that the application can forget it; in the background."""
        self._held = (*self._held, consumer)

    @property
    def consumers(self) -> tuple[MessageConsumer, ...]:
        """Consumers that are open and that the application has not forgotten (RA-25)."""
        return tuple(consumer for held in self._held if (consumer := held()) is not None)

    @property
    def redelivery_delay(self) -> float:
        """Seconds before messages are redelivered after `recover` or `rollback`. May be set at any time.

        Setting it raises ConfigurationError for an invalid duration, and UnsupportedFeatureError in a TRANSACTED session whose
        broker cannot delay redelivery.
        """
        return self._redelivery_delay

    @redelivery_delay.setter
    def redelivery_delay(self, value: float) -> None:
        seconds("redelivery_delay", value)
        if value and self.transacted and not self.capabilities.delayed_release:
            raise UnsupportedFeatureError(
                f"redelivery_delay={value!r}: this broker redelivers immediately after a TRANSACTED session rolls back; "
                "leave it at 0 and configure the delay on the broker, or use recover() with another acknowledge mode"
            )
        self._redelivery_delay = value

    def delivered(self) -> int:
        """Return the number of messages that this session's consumers have delivered."""
        return sum(consumer.intake.buffer.delivered for consumer in self.consumers)

    # -- consumers --------------------------------------------------------------------------------------------------

    def create_consumer(
        self,
        destination: str | Destination,
        selector: str | None = None,
        *,
        listener: MessageListener | None = None,
        no_local: bool = False,
        prefetch: int | None = None,
        at_most_once: bool = False,
        default_outcome: str | None = "accepted",
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer for a queue or topic.

        Args:
            destination: A queue name, a URI or a destination.
            selector: A JMS selector that messages must match.
            listener: Called with each message on the session's dispatcher thread.
            no_local: Skip messages that this connection published to the topic.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            at_most_once: Have the broker settle messages as it sends them. A crash then loses the prefetched messages.
            default_outcome: With `at_most_once`, "accepted" removes each message. "rejected", "released" and "modified" requeue
                it for other consumers.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            InvalidSelectorError: The selector is invalid.
            UnsupportedFeatureError: The broker does not support the request.
            ConfigurationError: An argument is invalid.
            IllegalStateError: The session is closed, or another thread is using it.
            RequestTimeoutError: The broker did not respond in time.
        """
        target = checked_owner(self, parse_destination(destination))
        spec = ReceiverSpec(
            destination=target,
            selector=checked_selector(selector, self.capabilities),
            kind=checked_kind("topic" if isinstance(target, Topic) else "queue", target, self.capabilities),
            no_local=no_local,
            pre_settled=checked_at_most_once(self, at_most_once),
            default_outcome=checked_default_outcome(default_outcome, at_most_once),
        )
        return self._consumer(spec, listener, prefetch, options)

    def create_durable_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        listener: MessageListener | None = None,
        no_local: bool = False,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create the consumer of a durable subscription, which collects messages until `unsubscribe`.

        A missing subscription is created. Changing the topic, selector or `no_local` replaces it.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            listener: Called with each message on the session's dispatcher thread.
            no_local: Skip messages that this connection published to the topic.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            IllegalStateError: The connection has no client id, or the subscription already has a consumer.
            JmsClientError: As for `create_consumer`.
        """
        checked_client_id(checked_name(name), self.context.client_id)
        spec = self._subscription("durable", topic, name, selector, no_local=no_local)
        return self._consumer(spec, listener, prefetch, options)

    def create_shared_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        listener: MessageListener | None = None,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer of a shared subscription that ends when its last consumer closes.

        Each message goes to one of the consumers with the same `name` and client id, if any.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            listener: Called with each message on the session's dispatcher thread.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            IllegalStateError: The subscription is in use with another topic or selector.
            JmsClientError: As for `create_consumer`.
        """
        return self._consumer(self._subscription("shared", topic, name, selector), listener, prefetch, options)

    def create_shared_durable_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        listener: MessageListener | None = None,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer of a shared durable subscription. A client id is optional.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            listener: Called with each message on the session's dispatcher thread.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            JmsClientError: As for `create_shared_consumer`.
        """
        return self._consumer(self._subscription("shared_durable", topic, name, selector), listener, prefetch, options)

    def unsubscribe(self, name: str) -> None:
        """Delete a durable subscription, shared or not, and its messages.

        Args:
            name: The subscription's name.

        Raises:
            IllegalStateError: The subscription has a consumer or unacknowledged messages.
            InvalidDestinationError: The subscription does not exist.
            UnsupportedFeatureError: The broker does not support the request.
        """
        checked_name(name)
        if not self.capabilities.durable_subscriptions:
            raise UnsupportedFeatureError("unsubscribe: this broker does not support durable subscriptions")
        self.run_shielded(lambda: self._unsubscribe(name))

    def _unsubscribe(self, name: str) -> None:
        with self._hint_at_lingering():
            self.transport_session.unsubscribe(name, self.request_deadline())

    @contextmanager
    def _hint_at_lingering(self) -> Iterator[None]:
        """A subscription may be in use by a consumer that is closed, for its messages are not settled yet."""
        try:
            yield
        except IllegalStateError as error:
            if self._lingering:
                raise IllegalStateError(
                    f"{error}; or this session holds messages of a closed consumer that are not acknowledged or committed"
                ) from error
            raise

    def _subscription(
        self, kind: SubscriptionKind, topic: str | Topic, name: str, selector: str | None, *, no_local: bool = False
    ) -> ReceiverSpec:
        target = checked_owner(self, checked_topic(topic))
        return ReceiverSpec(
            destination=target,
            selector=checked_selector(selector, self.capabilities),
            kind=checked_kind(kind, target, self.capabilities),
            name=checked_name(name),
            no_local=no_local,
        )

    def _consumer(
        self, spec: ReceiverSpec, listener: MessageListener | None, prefetch: int | None, options: ConsumerOptions | None
    ) -> MessageConsumer:
        settings, named = self.context.destination_settings, spec.destination
        wanted = WantedConsumer(
            spec=replace(spec, destination=settings.resolve(named)),
            prefetch=settings.prefetch(named) if prefetch is None else checked_prefetch(prefetch),
            options=settings.options(named, options),
        )
        self.capabilities.check_destination(wanted.spec.destination)
        consumer = self.run_shielded(lambda: self._opened(wanted))
        if listener is not None:
            consumer.listener = listener
        return consumer

    def _opened(self, wanted: WantedConsumer) -> MessageConsumer:
        if wanted.spec.name is None:
            return open_consumer(self, wanted)
        with self._hint_at_lingering():
            return open_consumer(self, wanted)

    # -- browsers ---------------------------------------------------------------------------------------------------

    def create_browser(self, destination: str | Queue, selector: str | None = None) -> QueueBrowser:
        """Create a browser, which reads a queue's messages without consuming them.

        Args:
            destination: A queue name, a URI or a destination.
            selector: A JMS selector that messages must match.

        Returns:
            The new browser.

        Raises:
            InvalidDestinationError: The destination is not a queue.
            JmsClientError: As for `create_consumer`.
        """
        target = self.context.destination_settings.resolve(parse_destination(destination))
        if not isinstance(target, Queue):
            raise InvalidDestinationError(f"{target.address}: only queues can be browsed")
        spec = ReceiverSpec(
            destination=checked_owner(self, target),
            selector=checked_selector(selector, self.capabilities),
            kind=checked_kind("browse", target, self.capabilities),
        )
        browser = QueueBrowser(self, spec)
        self.run_inside(browser.check)
        return browser

    # -- producers --------------------------------------------------------------------------------------------------

    def create_producer(
        self,
        destination: str | Destination | None = None,
        *,
        persistent: bool = True,
        priority: int = 4,
        time_to_live: float | None = None,
        delivery_delay: float = 0.0,
        send_timeout: float | None = None,
    ) -> MessageProducer:
        """Create a producer with defaults for the messages that it sends.

        In a TRANSACTED session, its messages become visible at `commit`.

        Args:
            destination: Where to send. With None, each send must name a destination.
            persistent: Whether the broker stores the message durably.
            priority: From 0 (lowest) to 9.
            time_to_live: Seconds until the message expires; None for never.
            delivery_delay: Seconds before the message may be delivered.
            send_timeout: Seconds to wait for quota or credit. It does not limit the wait for a confirmation.

        Returns:
            The new producer.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            ConfigurationError: An argument is invalid.
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed, or another thread is using it.
        """
        core = self._open_producer(
            destination,
            persistent=persistent,
            priority=priority,
            time_to_live=time_to_live,
            delivery_delay=delivery_delay,
            send_timeout=send_timeout,
        )
        return self.producer_type(core)

    def _open_producer(self, destination: str | Destination | None, **settings: Any) -> ProducerCore:
        return ProducerCore(self, destination, **settings)

    def _add_producer(self, producer: ProducerCore) -> None:
        self.background.note(lambda: self._remember(producer))

    def _remember(self, producer: ProducerCore) -> None:
        if not producer.closed:
            self._producers = (*self._producers, producer)

    def producer_closed(self, producer: object) -> None:
        """Forget a producer that has closed; from any thread."""
        self.background.note(lambda: self._forget_producer(producer))

    def _forget_producer(self, producer: object) -> None:
        self._producers = tuple(one for one in self._producers if one is not producer)

    # -- temporary destinations -------------------------------------------------------------------------------------

    def create_temporary_queue(self) -> TemporaryQueue:
        """Create a queue that lasts until it is deleted or the connection closes.

        Returns:
            A queue that any client can send to and only this connection can consume from.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed, or another thread is using it.
            RequestTimeoutError: The broker did not respond in time.
        """
        return TemporaryQueue(self._temporary("queue").name, weakref.ref(self.context))

    def create_temporary_topic(self) -> TemporaryTopic:
        """Create a topic that lasts until it is deleted or the connection closes.

        Returns:
            A topic that any client can publish to and only this connection can subscribe to.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed, or another thread is using it.
            RequestTimeoutError: The broker did not respond in time.
        """
        if not self.capabilities.topics:
            raise UnsupportedFeatureError("create_temporary_topic: this broker does not support topics")
        return TemporaryTopic(self._temporary("topic").name, weakref.ref(self.context))

    def _temporary(self, kind: Literal["queue", "topic"]) -> Destination:
        return self.run_shielded(lambda: self.transport_session.create_temporary(kind, self.request_deadline()))

    # -- acknowledging ----------------------------------------------------------------------------------------------

    def acknowledge(self) -> None:
        """Acknowledge all messages that the session has delivered. Only CLIENT and INDIVIDUAL modes are affected.

        The call returns once the acknowledgement is as durable as the broker makes it.

        Raises:
            IllegalStateError: The session is closed, or another thread is using it.
        """
        if self.acknowledge_mode not in BY_APPLICATION:
            self.check_alive()
            return
        self.run_inside(lambda: self._settle_all(ACCEPT))
        if self._lingering:
            self.background.call(self.settle_lingering)
        self._flush()

    def _flush(self) -> None:
        self.background.shielded(lambda: self.transport_session.flush(self.request_deadline()))

    def acknowledge_message(self, message: Message) -> None:
        """What `message.acknowledge()` does in this session; in INDIVIDUAL from any thread."""
        arrival = message.arrival
        what = self._covered_by(arrival)
        if what == "session":
            self.acknowledge()
        elif what == "message":
            if instruments.tracer is not None:
                self._trace([arrival], ACCEPT)
            arrival.receiver.settle((arrival,), ACCEPT)
            if self._lingering:
                self.background.note(self.settle_lingering)
            self._flush()

    def _covered_by(self, arrival: Arrival) -> Literal["ignore", "message", "session"]:
        """What the acknowledge of this message covers. Raises IllegalStateError on a closed session."""
        closed = self.closed or self._closing
        settled = arrival.settled or id(arrival) in self.held_back
        what = when_asked(self.acknowledge_mode, closed=closed, settled=settled)
        if what != "ignore" and not self.transport_session.serves(arrival.receiver):
            text = (
                f"{arrival.content.message_id}: the acknowledgement has no effect because the connection was lost; "
                "the message will be redelivered"
            )
            emit("session", "stale_acknowledge", text, level=logging.WARNING, message_id=arrival.content.message_id)
            return "ignore"
        return what

    def _settle_all(self, outcome: Outcome) -> None:
        for consumer in self.consumers:
            consumer.undo_struck()
        arrivals = self.unacknowledged.all()
        if instruments.tracer is not None:
            self._trace(arrivals, outcome)
        settle_by_receiver(arrivals, outcome)
        self.unacknowledged.forget(arrivals)

    def _trace(self, arrivals: list[Arrival], outcome: Outcome) -> None:
        if (tracer := instruments.tracer) is not None:
            of_all = (one.destination for one in self.consumers if all(each.receiver is one.receiver.present for each in arrivals))
            tracer.settling(self.context.transport.peer, next(of_all, None), arrivals, outcome)

    # -- giving back ------------------------------------------------------------------------------------------------

    def recover(self) -> None:
        """Redeliver all of the session's unacknowledged messages, in order, after `redelivery_delay`.

        In AUTO and DUPS_OK modes, this affects the message that the calling listener or `for` loop is processing. If the broker
        cannot delay messages, the client holds them until the delay ends or their consumer closes.

        Raises:
            IllegalStateError: The session is TRANSACTED or closed, or another thread is using it.
        """
        if self.transacted:
            raise IllegalStateError("recover: this session is TRANSACTED; use rollback()")
        self.run_inside(lambda: self.background.call(self._recover))

    def _recover(self) -> None:
        delay = self.redelivery_delay
        with self._without_demand():
            wait_here(self._call_off())
            again = self.unacknowledged.all()
            for consumer in self.consumers:
                again += consumer.recovered(delay)
            self._trace(again, RETRY)
            if delay and not self.capabilities.delayed_release:
                self._hold_back(again, delay)
                settle_by_receiver([arrival for arrival in again if id(arrival) not in self.held_back], RETRY)
            else:
                settle_by_receiver(again, Outcome(verb=Verb.RETRY, delay=delay) if delay else RETRY)
            self.unacknowledged.forget(again)
            self._release_unread()  # in the order in which they came: some brokers bring back first what came back first
            self.await_places()
        self.settle_lingering()

    def _hold_back(self, arrivals: list[Arrival], delay: float) -> None:
        """The provider would bring them again at once, so each consumer that is open holds its own."""
        delay = self.longest_hold(delay)
        for consumer in self.consumers:
            present = consumer.receiver.present
            own = [arrival for arrival in arrivals if arrival.receiver is present]
            consumer.redelivery.after(delay, own, partial(retry_served, self.transport_session, own))

    @contextmanager
    def _without_demand(self) -> Iterator[None]:
        """Have nothing asked for while messages go back, or they would come again at once and out of order; then demand again."""
        consumers = self.consumers
        try:
            for consumer in consumers:
                consumer.intake.held_off = True
            yield
        finally:
            for consumer in consumers:
                consumer.intake.held_off = False
                if self.started and not consumer.resting:
                    consumer.intake.start()

    def _call_off(self) -> WaitSteps[None]:
        """Take back what is asked for, so that nothing arrives any more."""
        for consumer in self.consumers:
            consumer.undo_struck()
            consumer.flush_gathered()
            yield from later(consumer.intake.call_off, self.request_deadline())
            consumer.drop_struck()

    def _release_unread(self) -> None:
        """Give back, uncounted, what waits in buffers."""
        for consumer in self.consumers:
            consumer.intake.release_buffered()

    def await_places(self) -> None:
        """Wait until the provider has put back what was given back: what is asked for before that may come first."""
        with suppress(JmsClientError):  # then the order is all that is lost
            self.transport_session.flush(self.request_deadline())

    def longest_hold(self, delay: float) -> float:
        """Seconds that a message is held which is to come again after `delay`: half of what the provider allows at most (RA-15)."""
        limit = self.capabilities.hold_limit
        if limit is None:
            return delay
        return min(delay, min((one.intake.hold_limit or limit for one in self.consumers), default=limit) / 2)

    # -- transactions -----------------------------------------------------------------------------------------------

    def commit(self) -> None:
        """Commit the transaction's sends and receives, and begin the next transaction.

        Waits at most the connection's `request_timeout`. Prefetched messages stay buffered.

        Raises:
            TransactionRolledBackError: Nothing took effect, for example after a lost connection or an interrupted receive.
                Received messages are redelivered.
            TransactionInDoubtError: The outcome is unknown. The commit is not retried.
            IllegalStateError: The session is closed or not TRANSACTED, or another thread is using it.
        """
        self._check_commit()
        self.run_inside(self._commit)
        if self._lingering:
            self.background.call(self.settle_lingering)

    def _check_commit(self) -> None:
        self._check_transacted("commit", "")
        if self._lost():
            raise TransactionRolledBackError("the connection was lost before the commit") from self.context.failure

    @waits
    def _commit(self) -> WaitSteps[None]:
        for consumer in self.consumers:
            consumer.undo_struck()
        if self.doomed:
            yield from apart(self.background.call, later(self._rollback))
            raise TransactionRolledBackError(
                "an exception interrupted a receive, so this transaction may hold an unseen message; "
                "all its messages will be redelivered"
            )
        try:
            if self.background.exposed():
                yield from apart(self.background.call, self._commit_there())
            else:
                yield from later(self.transport_session.commit, self.request_deadline())
        except (TransactionRolledBackError, ConnectionLostError) as error:
            yield from apart(self.background.call, self._after_rollback())
            if isinstance(error, TransactionRolledBackError):
                raise
            raise TransactionRolledBackError(f"the connection was lost before the commit: {error}") from error
        except RequestTimeoutError as error:
            raise TransactionInDoubtError(f"the broker did not answer the commit in time: {error}") from error
        finally:
            self._transaction_ended()

    def _commit_there(self) -> WaitSteps[None]:
        """The time for the answer counts from the first step, which may have had to wait for the background executor."""
        yield from later(self.transport_session.commit, self.request_deadline())

    def _transaction_ended(self) -> None:
        for consumer in self.consumers:
            consumer.transaction_ended()

    def rollback(self) -> None:
        """Discard the transaction's sends, and redeliver its received messages in order after `redelivery_delay`.

        Unread prefetched messages follow them with unchanged delivery counts. On a lost connection this does nothing, because
        the broker has already rolled back.

        Raises:
            IllegalStateError: As for `commit`.
            RequestTimeoutError: The broker did not respond in time.
        """
        if self._needs_rollback():
            self.run_inside(lambda: self.background.call(self._rollback))

    def _needs_rollback(self) -> bool:
        self._check_transacted("rollback", "; use recover()")
        if self._lost():
            self.doomed = False
            return False
        return True

    @waits
    def _rollback(self) -> WaitSteps[None]:
        with self._without_demand():
            yield from self._call_off()
            self._release_unread()  # first: a broker may take back all that the session holds
            delay = self.redelivery_delay if self.capabilities.delayed_release else 0.0  # another one after a failover
            yield from later(self.transport_session.rollback, redelivery_delay=delay, deadline=self.request_deadline())
            self.doomed = False
            self._transaction_ended()
        yield from self._detach_lingering()

    def _after_rollback(self) -> WaitSteps[None]:
        """The provider rolled back by itself; the unread messages are to come after those that come again."""
        with self._without_demand():
            yield from self._call_off()
            self._release_unread()
            self.doomed = False

    def _lost(self) -> bool:
        """The connection is gone for good, and not by a fork, which makes every call an error."""
        return self.failed and not self.closed and self.dead_error() is None

    def _check_transacted(self, what: str, instead: str) -> None:
        if not self.transacted:
            raise IllegalStateError(f"{what}: this session is {self.acknowledge_mode.name}, not TRANSACTED{instead}")

    # -- receivers that outlive their consumer ----------------------------------------------------------------------

    def end_after_call(self, consumer: MessageConsumer) -> None:
        """A listener closed another consumer of its session; that one ends when the running call has returned."""
        self._to_end = (*self._to_end, consumer)

    def _linger(self, consumer: MessageConsumer) -> None:
        if self.transacted and not (consumer.in_transaction or self.doomed):
            consumer.intake.close_receiver(self.request_deadline())
            return
        self._lingering = (*self._lingering, (consumer.intake, consumer.receiver))
        if not self.transacted:
            self.settle_lingering()

    def _detach_lingering(self) -> WaitSteps[None]:
        if self._lingering:
            yield partial(self.background.call, self.settle_lingering)

    def settle_lingering(self) -> None:
        """Detach the receivers that nothing needs any more; in a TRANSACTED session when the transaction has ended. In the
        background or on the dispatcher."""
        if not self._lingering:
            return
        calling = self.calling
        needed = [
            (intake, receiver)
            for intake, receiver in self._lingering
            if self.unacknowledged.any_of(receiver.present) or (calling is not None and calling.receiver is receiver)
        ]
        done = [pair for pair in self._lingering if pair not in needed]
        self._lingering = tuple(needed)
        for intake, _ in done:
            intake.close_receiver(self.request_deadline())

    def call_ended(self) -> None:
        """The dispatcher is done with a call: what waited for that ends."""
        if self._to_end and self.calling is None:
            ending, self._to_end = self._to_end, ()
            for consumer in ending:
                consumer.end_if_emptied()
        if not self.transacted:
            self.settle_lingering()

    # -- the one thread ---------------------------------------------------------------------------------------------

    def busy_error(self) -> IllegalStateError:
        """The error for a second thread that comes into the session."""
        if self.owner not in (0, get_ident()):
            return self._owned_error()
        return IllegalStateError(
            f"this session is in use by thread {self.inside}; sessions are not thread-safe, so create one session per thread"
        )

    def check_owner(self, thread: int) -> None:
        """Raise IllegalStateError where the session belongs to its dispatcher and `thread` is not that."""
        if self.owner not in (0, thread):
            raise self._owned_error()

    def _owned_error(self) -> IllegalStateError:
        return IllegalStateError(
            "a listener is set on this session, so it belongs to its dispatcher thread; use another session here"
        )

    def is_dispatcher(self, thread: int) -> bool:
        """Whether this is the thread that calls the listeners."""
        return self._dispatcher is not None and self._dispatcher.ident == thread

    @property
    def dispatching(self) -> bool:
        """Somebody calls the listeners: also after the connection is lost for good, until what was taken is handed over."""
        return self._dispatcher is not None and self._dispatcher.is_alive()

    def run_inside(self, call: Callable[[], T]) -> T:
        """Have `call` done as the one thread inside. Raises IllegalStateError as the module says, and as `check_alive`."""
        me = get_ident()
        self.check_open()
        self.check_owner(me)
        if self.inside:
            raise self.busy_error()
        self.inside = me
        try:
            return call()
        finally:
            self.inside = 0

    def run_shielded(self, call: Callable[[], T]) -> T:
        """`run_inside`, shielded from exceptions of signal handlers; an outage is waited for before that, where they may strike."""

        def inside() -> T:
            self.context.transport.ready(self.request_deadline())
            return self.background.shielded(call)

        return self.run_inside(inside)

    def close_in_background(self, call: Callable[[], object], deadline: float | None) -> None:
        """One step of a close. It bounds itself by `deadline`; what the background executor has to do before it may not, so it is
        not waited for longer than `CLOSE_SLACK` past that: CloseTimeout (RA-19)."""
        left = self.clock.left(deadline)
        try:
            self.background.call(call, None if left is None else left + CLOSE_SLACK)
        except RequestTimeoutError as error:
            raise CloseTimeout(f"close: {error}; nothing is lost, close it again") from error

    # -- whether it lives -------------------------------------------------------------------------------------------

    def dead_error(self) -> IllegalStateError | None:
        """Why nothing works any more, where the connection ended by a fork."""
        failure = self.context.failure
        return failure if isinstance(failure, IllegalStateError) else None

    @property
    def failed(self) -> bool:
        """The connection is gone for good."""
        return self.context.failure is not None

    def check_alive(self) -> None:
        """Raise IllegalStateError on a closed session, ConnectionLostError on a lost connection."""
        if self.context.failure is not None:
            raise self.context.failure
        if self.closed:
            raise IllegalStateError("this session is closed")

    def check_open(self) -> None:
        """As `check_alive`, and IllegalStateError while it is being closed."""
        self.check_alive()
        if self._closing:
            raise IllegalStateError("this session is closed")

    def request_deadline(self) -> float | None:
        """Until when the provider is waited for from now on (monotonic)."""
        return self.clock.deadline(self.request_timeout)

    # -- the dispatcher ---------------------------------------------------------------------------------------------

    def adapt(self) -> None:
        """The connection started or stopped, a listener was set or ended, a consumer came or went: demand and ownership follow what
        is so now. Done in the background, one after the other, so whoever changes something last is seen (RA-21, IF-37)."""
        self.background.call(self._adapt)

    def _adapt(self) -> None:
        started = self.started and not self.closed
        for consumer in self.consumers:
            if not started:
                consumer.intake.stop()
                self.background.note(consumer.not_asked)
            elif not consumer.resting:
                consumer.intake.start()
        self._listening = tuple(consumer for consumer in self.consumers if consumer.listening)
        if self._listening:
            self._start_dispatcher()
        dispatcher = self._dispatcher
        self.owner = dispatcher.ident or 0 if self._listening and started and dispatcher is not None else 0
        self.bell.ring()
        pause = SystemBell()
        while self.taking and not self.owner:  # what the dispatcher just takes is taken before the session is the application's
            pause.wait(LOOK_INTERVAL)

    def _start_dispatcher(self) -> None:
        if self._dispatcher is None and not self.closed:
            self.bell.listening = bell = self.clock.bell()
            dispatcher = threading.Thread(
                target=dispatch_until_closed, args=(self, bell), name=f"jmsclient-listener-{id(self):x}", daemon=True
            )
            self._dispatcher = dispatcher  # before it runs: a listener may ask at once whose thread it is
            dispatcher.start()

    # -- closing ----------------------------------------------------------------------------------------------------

    def __del__(self) -> None:
        """Forgotten by the application (RA-25): a note, by which it is taken up in the background and closed. It takes no lock."""
        if self._complete and not self.closed:
            self.background.note(self._close_forgotten)

    def _close_forgotten(self) -> None:
        self.retry_in_hand()
        self._closing = True
        self._end(None)

    def consumer_closed(self, consumer: MessageConsumer) -> None:
        """A consumer has closed and given back what it had. Its receiver stays open while a message of it is unsettled (IF-27)."""
        self.background.call(lambda: self._forget(consumer))

    def _forget(self, consumer: MessageConsumer) -> None:
        self._held = tuple(held for held in self._held if held() not in (None, consumer))
        self.context.consumer_closed(consumer.destination.address, consumer.intake.counters)
        self._linger(consumer)
        self._adapt()

    def in_thread(self, call: Callable[[], object]) -> None:
        """Run a close that a signal handler asked for; it may wait, so neither there nor in the background."""
        threading.Thread(target=_quietly, args=(call,), name="jmsclient-closer", daemon=True).start()

    def close(self, timeout: Timeout = PER_CALL) -> None:
        """Close the session and its consumers, requeue unacknowledged messages and roll back uncommitted work. Idempotent.

        Unacknowledged messages count as delivered. Any thread may call this. In a signal handler, it only schedules the close.

        Args:
            timeout: Seconds for the whole call; None waits forever. By default, each running listener call gets 30 seconds.

        Raises:
            CloseTimeout: The timeout expired. Nothing is lost; call `close` again.
            IllegalStateError: The session's own listener made the call.
        """
        limit = CloseLimit(self.clock, timeout)
        if self.closed:
            return
        me = get_ident()
        if self.is_dispatcher(me):
            raise IllegalStateError("a listener cannot close its own session; close the consumer, or close it from another thread")
        self._closing = True
        if self.inside == me:
            self.background.note(lambda: self.in_thread(lambda: self.close(timeout)))
            for consumer in self.consumers:
                consumer.note_closing()
            return
        late: CloseTimeout | None = None
        for consumer in self.consumers:
            try:
                consumer.close(timeout=limit.left)
            except CloseTimeout as error:
                late = error
        if late is not None:
            raise late
        limit.got_on()
        self.close_in_background(lambda: self._end(limit.deadline), limit.deadline)
        dispatcher = self._dispatcher
        if dispatcher is not None:
            dispatcher.join(self.clock.left(limit.deadline))

    def _end(self, deadline: float | None) -> None:
        """In the background: the provider takes back what was handed over and not acknowledged, as a counted attempt, and what is
        uncommitted; neither is delayed (IF-14). Then nothing names the session."""
        if self.closed:
            return
        for producer in self._producers:
            producer.close()
        for call in (self.transport_session.flush, self.transport_session.close):
            try:
                call(earlier(deadline, self.request_deadline()))
            except JmsClientError as error:
                if self.context.failure is None:
                    emit("session", "close_failed", f"closing a session: {error}", level=logging.WARNING)
        self.closed = True
        self.context.session_closed(self)
        self.bell.ring()

    # -- what the connection tells ----------------------------------------------------------------------------------

    def stopped(self, deadline: float | None) -> None:
        """The connection stopped: fetch nothing, wait for the running listener (JM 6.1.4). For the connection."""
        with suppress(
            RequestTimeoutError
        ):  # nothing is handed over all the same, and demand ends when the background executor comes to it
            self.background.call(self._adapt, self.clock.left(deadline))
        pause = SystemBell()
        while self.calling is not None and not self.is_dispatcher(get_ident()):
            left = self.clock.left(deadline)
            if left is not None and left <= 0:
                raise CloseTimeout("stop: a listener is still running", listener_running=True)
            pause.wait(LOOK_INTERVAL)

    def lost(self, error: Exception) -> None:
        """The connection is gone for good: for the connection."""
        for consumer in self.consumers:
            consumer.intake.closed(error)
        self.bell.ring()

    def retry_in_hand(self) -> None:
        """An exception leaves the `with` block of the session or the connection (IF-39)."""
        for consumer in self.consumers:
            consumer.retry_in_hand()

    def __enter__(self) -> Session:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is not None:
            self.retry_in_hand()
        self.close()

    def __repr__(self) -> str:
        return f"<Session {self.acknowledge_mode.name}{' closed' if self.closed else ''}>"


def _quietly(call: Callable[[], object]) -> None:
    try:
        call()
    except JmsClientError as error:
        emit("session", "close_failed", f"a close requested by a signal handler failed: {error}", level=logging.WARNING)
