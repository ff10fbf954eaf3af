"""Assigns visible messages to consumers round-robin and builds the batches to deliver. Runs under the broker's lock."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from threading import get_ident

from jmsclient.clock import Clock
from jmsclient.transport.contract import Arrival
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.pauses import Flags
from jmsclient_embedded.queues.consumer import BrokerConsumer
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry, deliveries
from jmsclient_embedded.settings import REDELIVERY_LIMIT, QueueSettings
from jmsclient_embedded.states import MessageState

MAX_FAIR_BATCH = 64
"""The maximum number of messages that a consumer gets per round when several consumers have demand."""


class Dispatcher:
    """Holds the broker's queues and assigns their messages to consumers.

    Args:
        defaults: The settings of queues that are created on first use.
        broker_pauses: The broker-wide pause flags.
        default_limit: The redelivery limit of queues that do not set their own.
    """

    def __init__(
        self,
        defaults: QueueSettings,
        broker_pauses: Flags,
        clock: Clock,
        deferred: DeferredActions,
        default_limit: int = REDELIVERY_LIMIT,
    ) -> None:
        self.defaults = defaults
        self.error_destinations = frozenset((defaults.error_destination,))
        """The names of the queues that serve as an error destination."""
        self._default_limit = default_limit
        self.broker_pauses = broker_pauses
        self.queues: dict[str, DispatchQueue] = {}
        self.owners: dict[int, MessageOwner] = {}
        self.timed_queues: dict[DispatchQueue, None] = {}  # ordered, so that a simulated schedule is repeatable
        """The queues that need timers or scans, because they have delayed or expiring messages or use units of order."""
        self.sequence = itertools.count(1)
        self.id_counter = itertools.count(1)
        self.on_queue_created: Callable[[DispatchQueue], None] = _ignore
        self.on_expired: Callable[[DispatchQueue, list[QueueEntry]], None] = _ignore_expired
        """The callback for messages that are found to be expired during dispatch (transition T16)."""
        self.on_pre_settled: Callable[[BrokerConsumer, list[QueueEntry]], None] = _ignore_settled
        """The callback that applies a consumer's default outcome to its pre-settled messages (DO-1)."""
        self._clock = clock
        self._deferred = deferred

    def get_queue(self, name: str) -> DispatchQueue:
        """Return the dispatch queue with this name, creating it on first use."""
        dispatch_queue = self.queues.get(name)
        if dispatch_queue is None:
            settings = self.defaults
            if name == settings.error_destination:  # by default, the error destination has no redelivery limit or time to live
                settings = replace(settings, redelivery_limit=-1, expiration_policy="discard", time_to_live_override=-1.0)
            dispatch_queue = self.queues[name] = DispatchQueue(name, settings, inherited_pauses=(self.broker_pauses,))
            self.on_queue_created(dispatch_queue)
        return dispatch_queue

    def redelivery_limit(self, dispatch_queue: DispatchQueue) -> int:
        """Return how often a message may be redelivered before it is dead-lettered, or -1 for no limit (IF-13).

        An error destination has no limit unless one was set explicitly. A queue that is its own error destination never has a
        limit, because its messages have nowhere else to go.
        """
        settings = dispatch_queue.settings
        name = dispatch_queue.queue.name
        if settings.error_destination == name:
            return -1
        limit = settings.redelivery_limit
        if name in self.error_destinations and (limit is None or settings is self.defaults):
            return -1
        return self._default_limit if limit is None else limit

    def next_sequence(self) -> int:
        """Return the sequence number for a new message."""
        return next(self.sequence)

    def reserve(self, count: int) -> int:
        """Reserve `count` consecutive sequence numbers and return the first."""
        first = next(self.sequence)
        self.sequence = itertools.count(first + count)
        return first

    def restart_sequence(self, first: int) -> None:
        """Number new messages from `first` on, so that they follow the messages loaded from the store."""
        self.sequence = itertools.count(first)

    def request(self, consumer: BrokerConsumer, count: int) -> None:
        """Add `count` to the demand of an open consumer and dispatch messages to it."""
        if consumer.closing or count <= 0:
            return
        if consumer.browse_cursor is not None:
            self._browse(consumer, count)
            return
        consumer.demand += count
        if not consumer.has_demand:
            consumer.has_demand = True
            consumer.dispatch_queue.ready_consumers.append(consumer)
        self.dispatch(consumer.dispatch_queue)

    def stop_demand(self, consumer: BrokerConsumer, on_idle: Callable[[], None]) -> None:
        """Withdraw all of a consumer's demand, and call `on_idle` once no delivery to it is in progress (IF-18)."""
        consumer.dispatch_queue.withdraw(consumer)
        call_when_idle(consumer, on_idle)

    def on_visible(self, dispatch_queue: DispatchQueue) -> None:
        """Dispatch a queue's visible messages after a state change, and register the queue for timers if it needs them."""
        queue = dispatch_queue.queue
        if queue.expiring or queue.has_delayed or queue.settings.unit_of_order is not None:
            self.timed_queues[dispatch_queue] = None
            self._deferred.wake_broker = True
        self.dispatch(dispatch_queue)

    def dispatch(self, dispatch_queue: DispatchQueue) -> None:
        """Assign a queue's visible messages round-robin to the consumers that have demand (transition T10)."""
        queue = dispatch_queue.queue
        ready_consumers = dispatch_queue.ready_consumers
        if not ready_consumers or not queue.stats.visible or dispatch_queue.consumption_paused:
            return
        wall = self._clock.wall() if queue.expiring else 0.0
        if len(ready_consumers) == 1:
            self._dispatch_to(ready_consumers[0], dispatch_queue, wall)
        else:
            self._dispatch_in_rounds(dispatch_queue, wall)

    def _dispatch_in_rounds(self, dispatch_queue: DispatchQueue, wall: float) -> None:
        """Share the messages among several consumers. A consumer that can take none of them is skipped, but keeps its place."""
        queue = dispatch_queue.queue
        ready_consumers = dispatch_queue.ready_consumers
        skipped: list[BrokerConsumer] = []
        share = round_remaining = 0
        while ready_consumers and queue.stats.visible:
            if not round_remaining:  # start a new round, with equal shares of the remaining messages
                round_remaining = len(ready_consumers)
                visible = queue.stats.visible
                share = visible if round_remaining == 1 else min(MAX_FAIR_BATCH, max(1, visible // round_remaining))
            round_remaining -= 1
            consumer = ready_consumers.popleft()
            assigned, expired = queue.take(consumer.owner, min(consumer.demand, share), wall)
            if expired:
                self.on_expired(dispatch_queue, expired)
            if assigned:
                consumer.demand -= len(assigned)
                self._deliver(consumer, assigned)
            has_removed_messages = expired or (assigned and consumer.pre_settled is not None)
            if skipped and has_removed_messages:
                # Retry the skipped consumers: a removed message may have unblocked its unit of order (IF-34).
                ready_consumers.extendleft(reversed(skipped))
                skipped.clear()
            if not consumer.demand:
                consumer.has_demand = False
            elif assigned or expired or not queue.stats.visible:
                ready_consumers.append(consumer)
            else:
                skipped.append(consumer)
        ready_consumers.extendleft(reversed(skipped))

    def _dispatch_to(self, consumer: BrokerConsumer, dispatch_queue: DispatchQueue, wall: float) -> None:
        """Assign messages to the only consumer that has demand. This hot path skips the round-robin bookkeeping."""
        queue = dispatch_queue.queue
        while consumer.demand and queue.stats.visible:
            if consumer.pre_settled is None and (contents := queue.take_unwrapped(consumer.owner, consumer.demand)):
                consumer.demand -= len(contents)
                consumer.outbox += deliveries(contents, consumer.receiver, consumer.owner)
                self._schedule_push(consumer)
                continue
            assigned, expired = queue.take(consumer.owner, consumer.demand, wall)
            if expired:
                self.on_expired(dispatch_queue, expired)
            if assigned:
                consumer.demand -= len(assigned)
                self._deliver(consumer, assigned)
            elif not expired:
                break
        if not consumer.demand and consumer.has_demand:
            consumer.has_demand = False
            dispatch_queue.ready_consumers.remove(consumer)

    def _deliver(self, consumer: BrokerConsumer, entries: list[QueueEntry]) -> None:
        receiver = consumer.receiver
        outbox = consumer.outbox
        settled = consumer.pre_settled
        if settled is not None and settled.error is not None:
            self._refuse(consumer, entries, settled.error)
            return
        allocate = Arrival.__new__
        is_settled = settled is not None
        for entry in entries:  # hot path: assigning attributes is five times faster than a constructor call with keywords
            arrival = allocate(Arrival)
            arrival.receiver = receiver
            arrival.tag = entry
            arrival.content = entry.content
            arrival.delivery_count = entry.count + 1
            arrival.persistent = entry.persistent
            arrival.size = entry.size
            arrival.expires_at = entry.expires_at
            arrival.settled = is_settled
            arrival.count_derived = arrival.handed_over = False
            arrival.locked_until = None
            entry.delivery = arrival
            outbox.append(arrival)
        if settled is not None:
            self.on_pre_settled(consumer, entries)
        self._schedule_push(consumer)

    def _refuse(self, consumer: BrokerConsumer, entries: list[QueueEntry], error: Exception) -> None:
        """Requeue `entries` and close the consumer, because the consumer's default outcome is invalid or unsupported (DO-1)."""
        now = self._clock.monotonic()
        consumer.dispatch_queue.queue.requeue(entries, counted=False, now=now)
        consumer.demand = 0
        self._deferred.closures.append((consumer, error))

    def _browse(self, consumer: BrokerConsumer, count: int) -> None:
        """Deliver up to `count` visible messages to a browser, without changing their state (IF-11)."""
        assert consumer.browse_cursor is not None
        selection = consumer.owner.selection
        delivered = 0
        wall = self._clock.wall()
        for entry in consumer.browse_cursor:
            if entry.state is not MessageState.VISIBLE or (selection is not None and not selection.matches(entry)):
                continue
            # Skip a message that has expired but was not yet removed by dispatch or a scan (IF-33).
            if entry.expires_at is not None and entry.expires_at <= wall:
                continue
            consumer.outbox.append(
                Arrival(
                    consumer.receiver,
                    None,
                    entry.content,
                    delivery_count=entry.count + 1,
                    persistent=entry.persistent,
                    size=entry.size,
                    expires_at=entry.expires_at,
                    settled=True,
                )
            )
            delivered += 1
            if delivered == count:
                break
        if delivered:
            self._schedule_push(consumer)

    def _schedule_push(self, consumer: BrokerConsumer) -> None:
        if not consumer.is_pushing:
            consumer.is_pushing = True
            self._deferred.pushes.append((consumer, consumer.outbox))
            consumer.outbox = []

    def on_delivered(self, consumer: BrokerConsumer) -> bool:
        """Schedule the consumer's next batch after `sink.delivered` has returned. Returns True if there is no next batch."""
        consumer.push_thread_id = None
        if consumer.outbox:
            self._deferred.pushes.append((consumer, consumer.outbox))
            consumer.outbox = []
            return False
        consumer.is_pushing = False
        return True


def call_when_idle(consumer: BrokerConsumer, call: Callable[[], None]) -> None:
    """Run `call` once no other thread is delivering to `consumer`. It runs at once if the caller is the delivering thread."""
    if consumer.is_pushing and consumer.push_thread_id != get_ident():
        consumer.idle_callbacks.append(call)
    else:
        call()


def take_undelivered(consumer: BrokerConsumer) -> list[QueueEntry]:
    """Remove and return the messages that are assigned to a consumer but not yet delivered.

    Pre-settled messages stay in the outbox, because the queue no longer has them.
    """
    undelivered: list[QueueEntry] = []
    settled: list[Arrival] = []
    for arrival in consumer.outbox:
        if arrival.settled:
            settled.append(arrival)
        elif arrival.tag.delivery is arrival:
            undelivered.append(arrival.tag)
    consumer.outbox = settled
    return undelivered


def _ignore(dispatch_queue: DispatchQueue) -> None:
    pass


def _ignore_expired(dispatch_queue: DispatchQueue, entries: list[QueueEntry]) -> None:
    pass


def _ignore_settled(consumer: BrokerConsumer, entries: list[QueueEntry]) -> None:
    pass
