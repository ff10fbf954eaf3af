"""The base class of the receivers, which tracks demand and polls for messages.

A JMS listener has no flow control, so a receiver calls `receive` with a short timeout while it has demand. Each poll is one task of
the receiver's executor. A drain or close is another task, so it waits for one poll at most. If a poll fails while the connection
works, only this receiver waits, with a growing delay, and then polls again.

A receiver ends in two steps. `close` ends the deliveries, and `_detach` then closes the Java consumers, while unsettled messages
can still be settled. `dispose` closes the JMS sessions too, which returns those messages to the broker.
"""

from __future__ import annotations

import logging
import threading
import time
from abc import abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import jpype

from jmsclient.concurrency.backoff import next_delay
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.destination import Topic, display_name
from jmsclient.errors import ConnectionLostError, DestinationPausedError, JmsClientError
from jmsclient.events import emit
from jmsclient.transport.contract import Arrival, Receiver, ReceiverSpec, Sink, Verb
from jmsclient_jvm.codec.decoding import MessageDecoder, Received
from jmsclient_jvm.codec.destinations import is_temporary, to_java
from jmsclient_jvm.codec.encoding import encode_selector
from jmsclient_jvm.context import AUTO, JvmContext
from jmsclient_jvm.executor import SerialExecutor
from jmsclient_jvm.profiles.base import QueueTraits
from jmsclient_jvm.profiles.generic import prefetch_advice
from jmsclient_jvm.receivers.consumer_rules import Occasion, closing_occasions
from jmsclient_jvm.receivers.ties import NEGLECT_TIMEOUT, STANDBY_INTERVAL, ConsumerRefusedError, ConsumerTies, HasConsumer
from jmsclient_jvm.slot import ConsumerSlot, PrefetchingSlot, Slot

CONSUMING_VERBS = (Verb.ACCEPT, Verb.EXPIRE)
"""The outcomes that remove a message. JMS can express all other outcomes only as a redelivery."""
MAX_BATCH = 500
FIRST_BACKOFF = 0.1
MAX_BACKOFF = 5.0
PREFETCH_WARNING_THRESHOLD = 50
"""The number of consecutive messages, without an empty poll, after which a warning about the client's prefetch is logged."""


def may_have_taken_message(error: JmsClientError) -> bool:
    """Return whether a receive that failed with this error may have left a message in the session's transaction."""
    return not isinstance(error, DestinationPausedError | ConsumerRefusedError)


class PollingReceiver(Receiver):
    """The base class of receivers. `open`, `dispose` and the methods that call Java run on `executor`."""

    def __init__(self, context: JvmContext, executor: SerialExecutor, spec: ReceiverSpec, sink: Sink) -> None:
        self.executor = executor
        self.spec = spec
        self.error_destination = context.profile.error_destination
        self.is_closed = False
        self.is_disposed = False
        self._context = context
        self._sink = sink
        self._lock = threading.Lock()  # guards the counters here and in subclasses; never held during a Java call
        self._total_requested = 0
        self._total_served = 0
        self._is_polling = False
        self._is_temporary = False
        self._is_backing_off = False
        self._backoff = 0.0
        self._messages_since_empty_poll = 0
        self._problem: str | None = None
        self._acknowledges_on_arrival = False
        """Whether every message is acknowledged on arrival, which makes the vendor's own read ahead safe."""
        self._source_outlives_consumers = spec.kind in ("queue", "shared_durable")
        """Whether the queue or subscription allows several consumers, and keeps its messages while it has no consumer."""
        self._closing_occasions = closing_occasions(
            source_outlives_consumers=self._source_outlives_consumers,
            prefetches=context.prefetches,
            overfetches=context.profile.overfetches_after_timeout,
        )
        self.ties = ConsumerTies(spec, reserves_groups=context.reserves_groups, prefetches=context.prefetches)
        if spec.pool_role is not None:
            self.ties = context.pool_ties.setdefault((spec.destination, spec.name, spec.consumers), self.ties)
        self._anchor: ConsumerSlot | None = None
        """A session whose consumer never receives. It keeps the broker from purging the queue while the others are closed."""

    @property
    def keeps_groups(self) -> bool:
        return self.ties.has_groups

    @property
    def fills_batches(self) -> bool:
        return not self.ties.keeps_consumers

    @property
    def problem(self) -> str | None:
        """The reason why the requested messages cannot be received, or None."""
        return self._problem if self._total_requested > self._total_served and not self.is_closed else None

    @property
    def read_ahead_note(self) -> str:  # type: ignore[override]
        return self._context.profile.read_ahead_note(self.spec.destination, takes=self._acknowledges_on_arrival)

    @abstractmethod
    def open(self) -> None:
        """Create a consumer, so that a bad destination or selector is refused now."""

    def dispose(self) -> None:
        """Close everything and release the unsettled messages, because the session is closing."""
        self._detach()

    def begin_dispose(self) -> SignalSafeFuture[None]:
        """Have `dispose` called once the closed receiver's operations have ended. Any thread may call this method."""
        self._close_anchor()
        return self._when_idle(self.dispose)

    def _when_idle(self, call: Callable[[], None]) -> SignalSafeFuture[None]:
        """Run `call` on the executor, after the operations in progress."""
        return self.executor.submit(call, ConnectionLostError)

    def pending_settlements(self) -> list[SignalSafeFuture[None]]:
        """Return futures that complete once the settlements so far have reached the broker."""
        return []

    def check_settlements(self) -> None:
        """Raise TransactionRolledBackError if accepted messages will be redelivered although the connection works.

        Each such failure is raised only once.
        """

    @abstractmethod
    def _fetch(self) -> None:
        """Poll once, and deliver the messages."""

    @abstractmethod
    def _recover(self, error: JmsClientError) -> None:
        """Prepare the next poll after a failed poll. The Java client may have received a message without returning it."""

    @abstractmethod
    def _detach(self) -> None:
        """Close the Java consumers. Idempotent."""

    def _can_fetch(self) -> bool:
        """Return whether another message may be received now. Called under the lock."""
        return True

    def _free_buffered_messages(self) -> None:
        """Return to the broker any messages that the Java client has buffered for an idle consumer."""

    def _close_neglected_consumers(self) -> None:
        """Close the kept consumers whose sessions are empty, so that other processes get their groups."""

    def request(self, count: int) -> None:
        with self._lock:
            self._total_requested += count
        self.resume()

    def resume(self) -> None:
        """Queue a poll if there is demand and none is queued."""
        with self._lock:
            if not self._is_polling and self._has_demand():
                self.executor.post(self._poll)
                self._is_polling = True

    def withdraw(self) -> int:
        # Withdraw nothing on another thread, because a running poll may already be fetching the requested messages.
        if not self.executor.is_current:
            return 0
        with self._lock:
            count, self._total_served = self._total_requested - self._total_served, self._total_requested
        return count

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        future = self.executor.submit(partial(self._end_demand, self._total_requested))
        yield from future.wait_in_steps(deadline, f"receiving from {display_name(self.spec.destination)}")

    def close(self, deadline: float | None) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._close_anchor()
        future = self._when_idle(self._detach)
        if not self.executor.is_current:
            with suppress(ConnectionLostError):
                future.wait(deadline, f"closing the consumer of {display_name(self.spec.destination)}")

    def _has_demand(self) -> bool:
        return self._total_requested > self._total_served and not (self.is_closed or self._is_backing_off) and self._can_fetch()

    def _batch_size(self) -> int:
        return max(1, min(self._total_requested - self._total_served, MAX_BATCH))

    def _end_demand(self, requested: int) -> None:
        with self._lock:
            self._total_served = max(self._total_served, requested)
        self._free_buffered_messages()

    def _poll(self) -> None:
        with self._lock:
            has_demand = self._has_demand()
        if has_demand:
            try:
                self._fetch()
            except Exception as error:  # noqa: BLE001  # the error is logged, or reported as a lost connection
                self._fail(self._diagnose(error))
            else:
                if self._problem is not None:
                    self._clear_problem()
        with self._lock:
            self._is_polling = self._has_demand()
            if self._is_polling:
                self.executor.post(self._poll)
        self._watch_for_neglect()

    def _watch_for_neglect(self) -> None:
        if self.ties.keeps_consumers and not (self._is_polling or self.is_closed):
            self.executor.post_later(NEGLECT_TIMEOUT, self._on_neglect)

    def _on_neglect(self) -> None:
        if self._total_requested <= self._total_served and not self.is_closed:
            self._close_neglected_consumers()
        self._watch_for_neglect()

    def _diagnose(self, error: Exception) -> JmsClientError:
        """Translate an error that concerns only this receiver. Raises ConnectionLostError if the connection has failed."""
        diagnosed = self._context.diagnose(error)
        self._context.check()
        return diagnosed

    def _fail(self, error: JmsClientError) -> None:
        if isinstance(error, ConsumerRefusedError):
            self._recover(error)
            if self.ties.is_standby:
                self._pause(STANDBY_INTERVAL)
            return
        address = self.spec.destination.address
        is_new, self._problem = self._problem is None, f"cannot receive from {display_name(address)}: {error}"
        if is_new:
            text = f"{self._problem}; this consumer waits and resumes by itself"
            emit("connection", "receive_failed", text, level=logging.WARNING, destination=address)
        self._recover(error)
        self._backoff = next_delay(self._backoff, FIRST_BACKOFF, MAX_BACKOFF)
        self._pause(self._backoff)

    def _clear_problem(self) -> None:
        self._problem, self._backoff = None, 0.0
        address = self.spec.destination.address
        emit(
            "connection",
            "receive_resumed",
            f"receiving from {display_name(address)} again",
            level=logging.WARNING,
            destination=address,
        )

    def _pause(self, seconds: float) -> None:
        self._is_backing_off = True
        self.executor.post_later(seconds, self._end_pause)

    def _end_pause(self) -> None:
        self._is_backing_off = False
        self.resume()

    def _consumer_of(self, slot: ConsumerSlot) -> Any:
        if slot.consumer is None:
            slot.consumer = self._open_consumer(slot.session, slot)
        return slot.consumer

    def _open_consumer(self, session: Any, holder: HasConsumer) -> Any:
        """Create the consumer for `holder`. Raises ConsumerRefusedError if a trigger has to do without it."""
        try:
            consumer = self._create_consumer(session)
        except jpype.JException as error:
            reason = str(self._context.translate(error))
            if self.spec.consumers is None or not self._context.profile.is_consumer_limit(reason):
                raise
            self.ties.refused(time.monotonic())
            raise ConsumerRefusedError(reason) from None
        self.ties.opened(holder)
        if self.ties.needs_traits:
            self.ties.set_traits(self._inspect_source(session), time.monotonic())
        return consumer

    def _inspect_source(self, session: Any) -> QueueTraits | None:
        """Ask for the source's traits, and protect it from being purged."""
        context = self._context
        try:
            traits = context.profile.queue_traits(session, self._source, self.spec.name, context.connection.getClientID())
        except (jpype.JException, AttributeError, TypeError):  # the client is older or wrapped, or the user lacks a right
            return None
        if traits is None or not traits.needs_consumer:
            return traits
        # With a limit of 2, an anchor would shut out a second worker, which has to keep the messages when this worker stops.
        if traits.max_consumers > 2 and self._open_anchor():
            return traits._replace(max_consumers=traits.max_consumers - 1)
        return QueueTraits(max_consumers=1)  # such a consumer is never closed

    def _open_anchor(self) -> bool:
        if self._context.prefetches:
            return False
        self._anchor = anchor = ConsumerSlot(self._context, AUTO)
        with suppress(jpype.JException, JmsClientError):
            anchor.consumer = self._create_consumer(anchor.session)
        return anchor.consumer is not None

    def _close_anchor(self) -> None:
        anchor, self._anchor = self._anchor, None
        if anchor is not None:
            self.ties.needs_traits = True  # a pool's ties outlast a `disable`, and its next receiver needs an anchor too
            self.executor.post(anchor.close)

    def _should_close(self, occasion: Occasion, slot: Slot) -> bool:
        """Return whether the slot's consumer may keep messages after this occasion, and the broker ties nothing to it."""
        return occasion in self._closing_occasions and self.ties.may_close(occasion, is_empty=slot.work.is_empty)

    def _close_consumer(self, slot: ConsumerSlot, occasion: Occasion) -> None:
        if self._should_close(occasion, slot):
            slot.close_consumer()

    def _failure_occasion(self) -> Occasion:
        return Occasion.REPEATED_FAILURE if self._backoff else Occasion.FAILURE

    def _receive_occasion(self) -> Occasion:
        """Count a message that was just received, and return whether a timeout preceded it."""
        self._count_message()
        timed_out, self._decoder.may_have_timed_out = self._decoder.may_have_timed_out, False
        return Occasion.RECEIVE_AFTER_TIMEOUT if timed_out else Occasion.RECEIVE

    def _count_message(self) -> None:
        if Occasion.RECEIVE in self._closing_occasions:
            self._messages_since_empty_poll += 1
            if self._messages_since_empty_poll == PREFETCH_WARNING_THRESHOLD:
                self._warn_of_prefetch()

    def _warn_of_prefetch(self) -> None:
        context = self._context
        if not context.has_warned_of_prefetch:
            context.has_warned_of_prefetch = True
            text = (
                f"the Java client of {context.endpoint} may prefetch, and then downloads each waiting message many times; "
                f"{prefetch_advice(context.factory)}, and check with 'jmsclient probe'"
            )
            emit("connection", "client_prefetches", text, level=logging.WARNING)

    def _resolve(self, session: Any) -> None:
        self._source = to_java(self._context, session, self.spec.destination, takes=self._acknowledges_on_arrival)
        self._is_temporary = is_temporary(self._context, self.spec.destination, self._source)
        if isinstance(self.spec.destination, Topic) and not self._is_temporary:
            self._context.profile.check_topic(self.spec.destination)
        self._decoder = self._create_decoder()
        self._selector = encode_selector(session, self.spec.selector)

    def _create_decoder(self) -> MessageDecoder:
        return MessageDecoder(self._context, self._context.profile.address(self.spec.destination), self._source)

    def _can_use_second_connection(self) -> bool:
        """Return whether read ahead can get the client's prefetch from a second connection."""
        return not (self.spec.no_local or self._is_temporary) and self._context.prefetching_factory is not None

    def _open_prefetching_slot(self, mode: int) -> PrefetchingSlot | None:
        try:
            return PrefetchingSlot(self._context, mode)
        except jpype.JException as error:
            address, reason = self.spec.destination.address, self._context.translate(error)
            text = f"read ahead from {display_name(address)} is slower, because a second connection was refused: {reason}"
            emit("connection", "prefetch_unavailable", text, level=logging.WARNING, destination=address)
            return None

    def _create_consumer(self, session: Any) -> Any:
        spec, source, selector = self.spec, self._source, self._selector
        match spec.kind:
            case "topic":
                return session.createConsumer(source, selector, spec.no_local)
            case "durable":
                return session.createDurableSubscriber(source, spec.name, selector, spec.no_local)
            case "shared":
                return session.createSharedConsumer(source, spec.name, selector)
            case "shared_durable":
                return session.createSharedDurableConsumer(source, spec.name, selector)
        if self._is_temporary:
            return session.createConsumer(source, selector) if selector else session.createConsumer(source)
        return self._context.profile.open_consumer(session, source, spec.destination, selector)

    def _arrival(self, received: Received, tag: object = None, *, settled: bool = False) -> Arrival:
        content, count = received
        expires_at = content.expiration
        if expires_at is not None and expires_at <= self._context.clock.wall():
            # The provider has just delivered the message as unexpired, so the local clock may be wrong. Do not discard the message.
            expires_at = None
        return Arrival(
            self, tag, content, delivery_count=count, persistent=content.persistent, size=content.size, settled=settled,
            expires_at=expires_at,
        )  # fmt: skip

    def _deliver(self, received: Received, tag: object) -> None:
        self._push([self._arrival(received, tag)])

    def _deliver_settled(self, batch: list[Received]) -> None:
        self._push([self._arrival(received, settled=True) for received in batch])

    def _push(self, arrivals: list[Arrival]) -> None:
        if arrivals:
            with self._lock:
                self._total_served = min(self._total_served + len(arrivals), self._total_requested)
            self._sink.delivered(arrivals)
