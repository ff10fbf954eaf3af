"""Applies settlement outcomes to messages, following the table in `states.py`. Runs under the broker's lock."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence

from jmsclient.clock import Clock
from jmsclient.transport.contract import RELEASE, RETRY, Arrival, Outcome, Verb
from jmsclient_embedded.broker.dead_letters import DeadLetterRouter
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.broker.dispatcher import Dispatcher, take_undelivered
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.queues.consumer import BrokerConsumer
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry, UnwrappedDelivery
from jmsclient_embedded.queues.transaction import SessionTransaction
from jmsclient_embedded.states import SETTLEMENT, MessageState

LIMIT_REASON = "redelivery limit reached"
REJECTED_REASON = "dead-lettered by the consumer"


class Settler:
    """Accepts, releases, retries, dead-letters and expires the messages that consumers hold."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        store_writer: StoreWriter,
        dead_letter_router: DeadLetterRouter,
        clock: Clock,
        deferred: DeferredActions,
    ) -> None:
        self.stale = 0
        """The number of settlements that had no effect because the delivery was no longer current."""
        self._dispatcher = dispatcher
        self._store_writer = store_writer
        self._dead_letter_router = dead_letter_router
        self._clock = clock
        self._deferred = deferred
        self.batched_accepts: deque[Arrival] = deque()
        """The accepted deliveries that need no store write and wait for the next broker step.

        Any thread may append without taking the lock.
        """

    def accept_batched(self) -> None:
        """Apply the accepts that wait in `batched_accepts` (transition T12).

        This runs at the start of every broker step, so no caller can observe the delay. It is a hot path: with batching, automatic
        acknowledgement costs one append per message instead of one step.
        """
        batched = self.batched_accepts
        unwrapped: list[UnwrappedDelivery] = []
        entries: list[QueueEntry] = []
        last_owner: MessageOwner | None = None
        for _ in range(len(batched)):
            arrival = batched.popleft()
            delivery = arrival if type(arrival) is UnwrappedDelivery and arrival.entry is None else None
            owner = delivery.owner if delivery is not None else _current_owner(arrival)
            if owner is None:
                # `arrival.receiver` is always an EmbeddedReceiver.
                self._report_stale(arrival.receiver.consumer, 1)  # type: ignore[attr-defined]
                continue
            if owner is not last_owner:
                _accept(last_owner, unwrapped, entries)
                last_owner = owner
            # Detach the delivery from its owner now. An exception from a signal handler can cause a second accept of this delivery,
            # which must count as stale.
            if delivery is not None:
                delivery.owner = None
                unwrapped.append(delivery)
            else:
                arrival.tag.delivery = None
                entries.append(arrival.tag)
        _accept(last_owner, unwrapped, entries)

    def settle(self, consumer: BrokerConsumer, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Apply one outcome to `arrivals`. Deliveries that are no longer current are skipped and counted as stale."""
        entries: list[QueueEntry] = []
        for arrival in arrivals:
            entry: QueueEntry = arrival.tag
            if entry is not None and entry.delivery is arrival:
                entries.append(entry)
            arrival.settled = True
        if len(entries) > 1:
            entries = list(dict.fromkeys(entries))  # settle a message only once, even if it is listed twice
        if len(entries) < len(arrivals):
            self._report_stale(consumer, len(arrivals) - len(entries))
        transaction = consumer.broker_session.transaction
        # Skip the messages that the transaction has already acknowledged, because its commit or rollback settles them.
        if transaction is not None:
            entries = [entry for entry in entries if not transaction.holds(consumer.dispatch_queue, entry)]
        if entries:
            self.settle_entries(consumer.dispatch_queue, entries, outcome, transaction)

    def settle_entries(
        self,
        dispatch_queue: DispatchQueue,
        entries: list[QueueEntry],
        outcome: Outcome,
        transaction: SessionTransaction | None = None,
    ) -> None:
        """Apply one outcome to messages in the state `receive`. An accept becomes part of `transaction`, if there is one."""
        if outcome.verb is Verb.ACCEPT:
            if transaction is not None:
                transaction.accept(dispatch_queue, entries)
            else:
                self._store_writer.delete(entries)
                dispatch_queue.queue.accept(entries)
                if not dispatch_queue.defers_accepts:
                    self._dispatcher.dispatch(dispatch_queue)  # The next message in a unit of order may now be visible (IF-34).
        elif outcome.verb is Verb.DEAD_LETTER:
            self._reject(dispatch_queue, entries, outcome)
        elif outcome.verb is Verb.EXPIRE:
            self._expire(dispatch_queue, entries, outcome)
        else:
            self.release(dispatch_queue, entries, outcome)

    def pre_settle(self, consumer: BrokerConsumer, entries: list[QueueEntry]) -> None:
        """Apply a consumer's default outcome to its pre-settled messages (DO-1)."""
        settled = consumer.pre_settled
        assert settled is not None
        assert settled.outcome is not None
        if settled.outcome.verb is Verb.ACCEPT:  # at most once: the message is removed as it is sent
            self._store_writer.delete(entries)
            consumer.dispatch_queue.queue.accept(entries)
        else:
            self._requeue(consumer.dispatch_queue, entries, settled.outcome, exclude_owner=True)

    def release(self, dispatch_queue: DispatchQueue, entries: list[QueueEntry], outcome: Outcome) -> None:
        """Requeue messages according to `outcome`, or dead-letter them at the redelivery limit (transitions T13 to T15).

        A retried message waits for the redelivery delay of its queue or its session (IF-14).
        """
        if entries:
            self._requeue(dispatch_queue, entries, outcome, use_redelivery_policy=bool(SETTLEMENT[outcome.verb].counted))
            self._dispatcher.on_visible(dispatch_queue)

    def refuse(self, consumer: BrokerConsumer, arrivals: Sequence[Arrival]) -> int:
        """Release `arrivals` and the consumer's undelivered messages, and withdraw its demand (transition T13).

        Returns the withdrawn demand plus the number of undelivered messages.
        """
        dispatch_queue = consumer.dispatch_queue
        demand = consumer.demand
        dispatch_queue.withdraw(consumer)
        unsent = take_undelivered(consumer)
        sent = [arrival.tag for arrival in arrivals if not arrival.settled and arrival.tag.delivery is arrival]
        for arrival in arrivals:
            arrival.settled = True
        self.release(dispatch_queue, [*sent, *unsent], RELEASE)
        return demand + len(unsent)

    def recall(self, dispatch_queue: DispatchQueue, entries: list[QueueEntry]) -> None:
        """Requeue messages that the application has not seen (transition T13).

        They are not dispatched again, because consumption is being paused.
        """
        self._requeue(dispatch_queue, entries, RELEASE)

    def release_together(
        self, parts: Iterable[tuple[DispatchQueue, list[QueueEntry], Outcome]], *, use_redelivery_policy: bool
    ) -> None:
        """Requeue several groups of messages before dispatching any of them, so that they keep their original order."""
        dispatch_queues: dict[DispatchQueue, None] = {}
        for dispatch_queue, entries, outcome in parts:
            if entries:
                self._requeue(dispatch_queue, entries, outcome, use_redelivery_policy=use_redelivery_policy)
                dispatch_queues[dispatch_queue] = None
        for dispatch_queue in dispatch_queues:
            self._dispatcher.on_visible(dispatch_queue)

    def release_unsettled(self, owners: Sequence[MessageOwner]) -> None:
        """Requeue the messages of closed or lost owners without a delay (IF-14).

        The delivery count rises only for messages that the application has seen (transitions T13 and T14).
        """
        parts: list[tuple[DispatchQueue, list[QueueEntry], Outcome]] = []
        for owner in owners:
            held = owner.entries()
            dispatch_queue = self._dispatcher.queues.get(owner.queue.name)
            if dispatch_queue is not None:
                parts.append((dispatch_queue, [entry for entry in held if entry.delivery.handed_over], RETRY))
                parts.append((dispatch_queue, [entry for entry in held if not entry.delivery.handed_over], RELEASE))
        self.release_together(parts, use_redelivery_policy=False)

    def _requeue(
        self,
        dispatch_queue: DispatchQueue,
        entries: list[QueueEntry],
        outcome: Outcome,
        *,
        use_redelivery_policy: bool = False,
        exclude_owner: bool | None = None,
    ) -> None:
        rule = SETTLEMENT[outcome.verb]
        counted = bool(rule.counted)
        if not counted:
            self._store_writer.unmark(entries)
        exceeded = dispatch_queue.queue.requeue(
            entries,
            counted=counted,
            now=self._clock.monotonic(),
            delay=outcome.delay,
            back_off=outcome.back_off,
            use_redelivery_policy=use_redelivery_policy,
            exclude_owner=rule.excluded if exclude_owner is None else exclude_owner,
            limit=self._dispatcher.redelivery_limit(dispatch_queue) if counted else -1,
        )
        for entry in entries:
            entry.marked = False
        if counted:
            self._store_writer.update_counts([entry for entry in entries if entry.state is not MessageState.GONE])
        if exceeded:
            reason = f"{LIMIT_REASON}: {outcome.reason}" if outcome.reason else LIMIT_REASON
            self._dead_letter_router.dead_letter(dispatch_queue, exceeded, reason, outcome.properties)

    def _reject(self, dispatch_queue: DispatchQueue, entries: list[QueueEntry], outcome: Outcome) -> None:
        seen = [entry for entry in entries if entry.delivery.handed_over]
        unseen = [entry for entry in entries if not entry.delivery.handed_over]
        # If the queue is its own error destination, requeue the messages instead of dead-lettering them.
        if dispatch_queue.settings.error_destination == dispatch_queue.queue.name:
            self.release_together([(dispatch_queue, seen, RETRY), (dispatch_queue, unseen, RELEASE)], use_redelivery_policy=True)
            return
        dispatch_queue.queue.reject(seen, counted=True)
        dispatch_queue.queue.reject(unseen, counted=False)
        self._dead_letter_router.dead_letter(dispatch_queue, entries, outcome.reason or REJECTED_REASON, outcome.properties)
        self._dispatcher.on_visible(dispatch_queue)

    def _expire(self, dispatch_queue: DispatchQueue, entries: list[QueueEntry], outcome: Outcome) -> None:
        """Expire the messages that a consumer reported as expired, if they have also expired by the broker's clock.

        Any other message is requeued, but is not delivered to that consumer again, because the consumer would refuse it forever.
        """
        wall = self._clock.wall()
        expired = [entry for entry in entries if entry.expires_at is not None and entry.expires_at <= wall]
        if expired:
            dispatch_queue.queue.expire_held(expired)
            self._dead_letter_router.handle_expired(dispatch_queue, expired)
        self._requeue(dispatch_queue, [entry for entry in entries if entry not in expired], outcome)
        self._dispatcher.on_visible(dispatch_queue)

    def _report_stale(self, consumer: BrokerConsumer, count: int) -> None:
        self.stale += count
        name = consumer.dispatch_queue.queue.name
        text = f"{count} settlements on queue {name!r} came too late and had no effect"
        self._deferred.add_event("stale_settlement", text, queue=name, count=count)


def _current_owner(arrival: Arrival) -> MessageOwner | None:
    """Return the owner of the message, or None if `arrival` is no longer its current delivery."""
    entry: QueueEntry = arrival.tag
    return entry.owner if entry.delivery is arrival else None


def _accept(owner: MessageOwner | None, unwrapped: list[UnwrappedDelivery], entries: list[QueueEntry]) -> None:
    """Accept the deliveries of one owner, and empty both lists."""
    if owner is not None and unwrapped:
        owner.queue.accept_unwrapped(owner, unwrapped)
        unwrapped.clear()
    if owner is not None and entries:
        owner.queue.accept(entries)
        entries.clear()
