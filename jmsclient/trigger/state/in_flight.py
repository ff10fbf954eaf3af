"""Tracks messages from when they leave the buffer until they are acknowledged, released or committed.

Settlements are batched and sent once per loop iteration.

Requires the pipeline lock. Rules: TR-39, TR-45, TR-53, TR-66.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError, MessageFormatError
from jmsclient.events import emit, is_event_enabled
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.entries import Command, Entry, Reply
from jmsclient.history.owner import is_dead
from jmsclient.instrumentation import instruments
from jmsclient.jms.receiving.failure_tracker import FailureTracker
from jmsclient.transport.contract import ACCEPT, RELEASE, Arrival, Outcome, Peer, Receiver, Verb
from jmsclient.trigger.state.call_record import RECORDED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.demand import DRAIN_TIMEOUT, Pause
from jmsclient.trigger.state.history_client import DEAD_OWNER_DELAY, unclaimed_completion
from jmsclient.trigger.state.lane_group import DuplicateWaiters
from jmsclient.trigger.state.sentry import report_failure
from jmsclient.trigger.state.work_item import WorkItem, is_usable_id, readable_body_hash, separate_id

FLUSH_TIMEOUT = 5.0
MAX_UNSEEN = 100_000
"""The number of unseen messages above which a lane forgets them all. Those that other consumers have handled would pile up."""
_METRIC_EVENTS = frozenset({"new", "duplicate", "in_doubt", "completed", "retrying", "handler_failed"})
"""The events that include the destination, because exporters use it as a metric attribute."""
DETAIL_LEVEL = logging.DEBUG
"""The level of the events that occur for every message. These are meant for a journal, not for a log."""


class UnseenMessages:
    """Remembers a lane's messages that no handler had seen when the connection was lost (TR-30, TR-53).

    Some brokers count these messages as delivered, which would make them In Doubt without a history, or if the history is new or
    has lost data. The backend's thread calls `lost`, and the pipeline's thread the other methods. `history` is None if the trigger
    can run without a history. `explains` then returns False. `counts_losses` is whether the broker counts every lost connection.
    """

    def __init__(self, trigger: str, history: DocumentHistory | None, *, counts_losses: bool = False) -> None:
        self._trigger = trigger
        self._history = history
        self._last_loss: object = None  # the history's last data loss, as known when the connection was lost
        # The ids of the remembered messages. Each connection loss replaces them, because the earlier messages then have a delivery
        # count that one loss no longer explains.
        self._ids: frozenset[str | None] = frozenset()
        self._counts_losses = counts_losses
        self.next_counts: dict[str | None, int] = {}  # needs no lock, because each use is one atomic call
        """By message, the delivery count that shows that no other consumer has had the message."""

    def lost(self, arrivals: Sequence[Arrival]) -> None:
        """Remember the kept messages that no handler had received when their connection was lost."""
        if len(self.next_counts) > MAX_UNSEEN:
            self.next_counts.clear()
        for arrival in arrivals if self._counts_losses else ():
            # An earlier loss may explain a higher count.
            if (message_id := _counted_id(arrival)) is not None and (self.take(arrival) or arrival.delivery_count == 1):
                self.next_counts[message_id] = arrival.delivery_count + 1
        if self._history is not None:
            self._last_loss = self._history.lost_at(self._trigger)
            self._ids = frozenset(_counted_id(arrival) for arrival in arrivals if arrival.delivery_count == 1)

    def take(self, arrival: Arrival) -> bool:
        """Forget the message, and return whether all its earlier deliveries ended unseen in this lane's buffer."""
        return bool(self.next_counts) and self.next_counts.pop(_counted_id(arrival), None) == arrival.delivery_count

    def explains(self, arrival: Arrival) -> bool:
        """Return whether this is the second delivery of a remembered message, and the history has lost no data since."""
        if self._history is None or arrival.delivery_count != 2 or (key := _counted_id(arrival)) is None or key not in self._ids:
            return False
        return self._last_loss is not None and self._last_loss == self._history.lost_at(self._trigger)


def _counted_id(arrival: Arrival) -> str | None:
    """Return a key from the message's id and body, if the id is usable and the delivery count is exact. Ids may be reused."""
    with suppress(MessageFormatError):
        if not arrival.count_derived and (message_id := arrival.content.message_id) and is_usable_id(message_id):
            return separate_id(message_id, readable_body_hash(arrival.content))
    return None


class InFlight:
    """Tracks the running messages of one lane, and completes and settles them."""

    def __init__(
        self,
        context: TriggerContext,
        unseen: UnseenMessages,
        *,
        duplicate_waiters: DuplicateWaiters,
        peer: Callable[[], Peer],
        flush: Callable[[float | None], None],
        commit: Callable[[], None] | None,
        is_handler_running: Callable[[], bool],
    ) -> None:
        """Create an empty tracker.

        Args:
            context: The lane's settings and services.
            unseen: The messages that no handler had seen when the connection was lost.
            duplicate_waiters: Tracks the deliveries in any lane that wait for a running delivery of the same message (TR-67).
            peer: Returns the connected broker, for tracing.
            flush: Waits until the broker has processed the settlements.
            commit: In a transacted lane, commits the messages that were accepted without a handler.
            is_handler_running: Delays `commit` while true, because it would also commit part of the handler's transaction (TR-37).
        """
        self._context = context
        self._intake = context.intake
        declaration = context.declaration
        self.unseen = unseen
        self.failures = FailureTracker()
        self.running: dict[int, WorkItem] = {}
        self.finished = 0
        """The number of messages whose handlers have ended and will not be retried in place."""
        self.duplicate_waiters = duplicate_waiters
        self.stopping = False
        """Whether the trigger is stopping, and so starts no new messages."""
        self.detached = False
        """Whether the receiver is closed and all messages are released. Running handlers then only record their results (TR-61)."""
        self.flush = flush
        self.replacing = 0
        """The number of messages being replaced by a copy on their own queue. The copy can arrive before its send is confirmed."""
        self.has_debug_listeners = is_event_enabled("trigger", DETAIL_LEVEL)
        """Whether per-message events have a listener. Updated once per loop iteration."""
        self.has_info_listeners = is_event_enabled("trigger", logging.INFO)
        self.released_heads: list[Arrival] = []
        """The ordered messages that this loop iteration releases for redelivery. Later messages must not run before them."""
        self._order_key, self._serial = declaration.order_key, declaration.serial
        self.key_of = declaration.order_key_function()
        self._peer = peer
        self._commit = commit
        self._is_handler_running = is_handler_running
        self._accepted: list[Arrival] = []
        self._accepted_to_report: list[WorkItem] = []
        self._settlements: list[tuple[Arrival, Outcome]] = []
        self._after_release: list[tuple[WorkItem, Command]] = []

    # -- tracking ---------------------------------------------------------------------------------------------------

    def track(self, item: WorkItem) -> None:
        """Add the message to the running messages."""
        self.running[id(item)] = item

    def untrack(self, item: WorkItem) -> None:
        """Remove the message from the running messages. The caller must settle it or store it elsewhere."""
        self.running.pop(id(item), None)

    def is_being_dead_lettered(self, item: WorkItem) -> bool:
        """Return whether another delivery of the same message is being dead-lettered and is not settled yet."""
        return any(other.dead_lettering and other.id == item.id and other.source == item.source for other in self.running.values())

    # -- ordering (TR-62, TR-71) ------------------------------------------------------------------------------------

    def is_ordered(self, arrival: Arrival) -> bool:
        """Return whether later messages have to wait for this one."""
        return self._serial or (self._order_key is not None and self.key_of(arrival) is not None)

    # -- settling ---------------------------------------------------------------------------------------------------

    def accept(self, item: WorkItem) -> None:
        self.untrack(item)
        if self.duplicate_waiters.callbacks:
            self._notify_copies(item)
        if self.detached:
            text = "finished after its trigger was disabled, too late to acknowledge; the broker will redeliver it"
            self.emit("stale_acknowledge", item, logging.WARNING, text)
            return
        self._accepted.append(item.arrival)
        if self.has_debug_listeners:
            self._accepted_to_report.append(item)

    def accept_all(self, items: Sequence[WorkItem]) -> None:
        if self.has_debug_listeners or self.detached or self.duplicate_waiters.callbacks:
            for item in items:
                self.accept(item)
            return
        running = self.running
        for item in items:
            running.pop(id(item), None)
        if self.duplicate_waiters.callbacks:  # another lane deferred a delivery after the check above
            for item in items:
                self._notify_copies(item)
        self._accepted += [item.arrival for item in items]

    def mark_settled(self, item: WorkItem) -> None:
        """Stop tracking a message that its handler's transaction has already settled with the broker."""
        self.untrack(item)
        if self.duplicate_waiters.callbacks:
            self._notify_copies(item)
        self._intake.settle([item.arrival], ACCEPT)

    def release(self, item: WorkItem, outcome: Outcome, *, after_release: Command | None = None) -> None:
        """Release the message to the broker with `outcome`.

        If no handler saw the message, a retry outcome does not count as a delivery. `after_release` is sent to the history once the
        broker has processed the release.
        """
        self.untrack(item)
        if self.duplicate_waiters.callbacks:
            self._notify_copies(item)
        # The broker no longer has a message that was taken or pre-settled (IF-39).
        if item.is_taken and not self._context.declaration.transacted:
            text = f"is lost ({outcome.reason or 'its trigger is stopping'}): read ahead had already acknowledged it"
            self.emit(
                "taken_message_gone",
                item,
                logging.ERROR,
                text,
                reason=outcome.reason,
                destination=self._context.declaration.destination.address,
            )
        unseen = outcome.verb is Verb.RETRY and not item.arrival.handed_over
        outcome = RELEASE if unseen else outcome
        self.queue_settlement(item.arrival, outcome, head=outcome.verb is not Verb.DEAD_LETTER and item.parked is None)
        if after_release is not None and not self.detached:
            self._after_release.append((item, after_release))
        started = item.arrival.handed_over
        self.emit(
            "given_back",
            item,
            DETAIL_LEVEL,
            "is returned to the broker",
            outcome=outcome.verb.value,
            reason=outcome.reason,
            started=started,
        )

    def queue_settlement(self, arrival: Arrival, outcome: Outcome, *, head: bool = False) -> None:
        """Queue a settlement for this loop iteration.

        With `head`, an ordered message is redelivered before the messages behind it.
        """
        if self.detached:
            return
        if head and self.is_ordered(arrival):
            self.released_heads.append(arrival)
        self._settlements.append((arrival, outcome))

    def is_releasing(self, receiver: Receiver) -> bool:
        """Return whether this iteration will release a message of `receiver`."""
        return any(arrival.receiver is receiver for arrival, _ in self._settlements)

    def _notify_copies(self, item: WorkItem) -> None:
        """Notify the deferred deliveries of the same message, in any lane, that this delivery has ended."""
        self.duplicate_waiters.notify((item.id, item.source))

    def settle(self) -> None:
        """Send this iteration's settlements: all acknowledgements in one call, and the other outcomes individually."""
        # Drop the acknowledgements that were waiting for a handler's transaction, because closing the receiver has released their
        # messages.
        if self.detached:
            self._accepted, self._accepted_to_report = [], []
        if self._accepted and (self._commit is None or not self._is_handler_running()):
            accepted, self._accepted = self._accepted, []
            needs_commit = self._commit is not None and any(not arrival.settled for arrival in accepted)
            if instruments.tracer is not None:
                self._trace(accepted, ACCEPT)
            self._intake.settle(accepted, ACCEPT)
            if needs_commit and self._commit is not None:
                self._commit()
            to_report, self._accepted_to_report = self._accepted_to_report, []
            for item in to_report:
                self.emit("acknowledged", item, DETAIL_LEVEL, "is acknowledged")
        if self._settlements:
            settlements, self._settlements = self._settlements, []
            heads, self.released_heads = self.released_heads, []
            with self._keeping_order(heads) if heads else nullcontext():
                for arrival, outcome in settlements:
                    self._trace([arrival], outcome)
                    self._intake.settle([arrival], outcome)
        if self._after_release:
            self._write_after_release()

    @contextmanager
    def _keeping_order(self, heads: Sequence[Arrival]) -> Iterator[None]:
        """Ensure that the ordered messages `heads`, which the block releases, are redelivered before later messages (TR-62, TR-71).

        Those later messages are released too, because they would otherwise run first. A serial trigger releases its whole buffer,
        and other triggers the messages with the same keys. Fetching resumes only after the broker has requeued them all.
        """
        intake, clock, demand = self._intake, self._context.clock, self._context.demand
        keys = {self.key_of(head) for head in heads}
        is_blocked = None if self._serial else lambda arrival: self.key_of(arrival) in keys
        demand.pause(Pause.ORDER)
        demand.withdraw()
        yield
        with suppress(JmsClientError):  # a failure here loses only the order, not a message
            intake.release_buffered(is_blocked)
            self.flush(clock.monotonic() + DRAIN_TIMEOUT)
            # Release again, because some brokers cannot confirm that no message is still in transit.
            if intake.release_buffered(is_blocked):
                self.flush(clock.monotonic() + DRAIN_TIMEOUT)
        demand.resume(Pause.ORDER)
        if demand.is_active:
            intake.request_window()

    def accept_now(self, item: WorkItem) -> None:
        """Acknowledge the message, and wait until the broker has processed the acknowledgement."""
        self.accept(item)
        self.settle()
        with suppress(JmsClientError):
            self.flush(self._context.clock.monotonic() + FLUSH_TIMEOUT)

    def _trace(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if (tracer := instruments.tracer) is not None:
            tracer.settling(self._peer(), self._context.declaration.destination, arrivals, outcome)

    def _write_after_release(self) -> None:
        """Queue the history commands that must wait until the broker has processed the settlements.

        If the connection is lost first, drop the commands. That is safe, because the broker has then either dead-lettered the
        message or will redeliver it.
        """
        commands, self._after_release = self._after_release, []
        assert self._context.history is not None
        with suppress(JmsClientError):
            self.flush(self._context.clock.monotonic() + FLUSH_TIMEOUT)
            for item, command in commands:
                # After an outage, write the command in the background, so that a stop does not wait for it.
                write_later = partial(self._context.history.write_later, command)
                self._context.history.add(command, item, lambda item, reply: None, write_later)

    # -- completions and leases in the history ------------------------------------------------------------------------

    def owner_died(self, entry: Entry) -> bool:
        """Return whether the entry's owner is known to be dead while its lease still has a long time to run (TR-69)."""
        return entry.lease_left > DEAD_OWNER_DELAY and is_dead(entry.owner)

    def complete(self, item: WorkItem, outcome: str) -> None:
        """Mark the message's entry `completed` if it is claimed, and then acknowledge the message."""
        item.renew_at = None
        item.outcome = outcome
        if item.call.state is RECORDED:
            self._acknowledge_completed(item, recorded=True)
            return
        if not item.claimed and self._context.declaration.outbox and item.outgoing and self._context.history is not None:
            self._context.history.add(unclaimed_completion(self._context.declaration, item), item, self._on_completion_reply)
            return
        if not item.claimed:
            # Record the completion later, so that another delivery of the message is a Duplicate.
            if item.unrecorded and self._context.history is not None and item.id is not None:
                self._context.history.write_later(self._context.commands.complete(item, outcome), item)
            self._acknowledge_completed(item, recorded=False)
            return
        assert self._context.history is not None
        self._context.history.add(self._context.commands.complete(item, outcome), item, self._on_completion_reply)

    def complete_all(self, items: Sequence[WorkItem]) -> None:
        """Complete the messages of successful calls. Consecutive messages with the same id source share one `CommandBatch`."""
        if self._context.history is None and not self.has_debug_listeners:
            self._context.counters.completed += len(items)
            self.accept_all(items)
            return
        group: list[WorkItem] = []
        for item in items:
            if item.call.state is RECORDED or not item.claimed:
                self.complete(item, "done")
                continue
            item.renew_at = None
            if group and item.source != group[0].source:
                self._complete_group(group)
                group = []
            group.append(item)
        if group:
            self._complete_group(group)

    def _complete_group(self, items: Sequence[WorkItem]) -> None:
        assert self._context.history is not None
        self._context.history.add_all(self._context.commands.completions(items, "done"), items, self._on_completion_replies)

    def _on_completion_replies(self, items: Sequence[WorkItem], replies: Sequence[Reply]) -> None:
        if self.has_debug_listeners or [reply for reply in replies if reply.lease_lost]:
            for item, reply in zip(items, replies, strict=True):
                self._on_completion_reply(item, reply)
            return
        self._context.counters.completed += len(items)
        self._wake_relay()
        self.accept_all(items)

    def _on_completion_reply(self, item: WorkItem, reply: Reply) -> None:
        if reply.lease_lost:
            self.lease_lost(item)
        else:
            self._acknowledge_completed(item, recorded=True)

    def _acknowledge_completed(self, item: WorkItem, *, recorded: bool) -> None:
        self._context.counters.completed += 1
        if item.call.outgoing:
            self._wake_relay()
        if self.has_debug_listeners:
            seconds = round(self._context.clock.monotonic() - item.started, 6) if item.started else None
            self.emit("completed", item, DETAIL_LEVEL, "is completed", outcome=item.outcome, recorded=recorded, seconds=seconds)
        self.accept(item)

    def _wake_relay(self) -> None:
        if (relay := self._context.declaration.relay) is not None:
            relay.wake()

    def lease_lost(self, item: WorkItem) -> None:
        """Release the message without acknowledging it, because another worker owns its entry (TR-39, TR-66)."""
        self._context.counters.lease_lost += 1
        self.emit("lease_lost", item, logging.ERROR, "lost its lease to another worker and is released to the broker")
        self.release(item, Outcome(verb=Verb.RETRY, reason="lease_lost"))

    # -- events -----------------------------------------------------------------------------------------------------

    def emit(
        self,
        name: str,
        item: WorkItem,
        level: int,
        text: str,
        *,
        error: BaseException | None = None,
        answer: str | None = None,
        by: str | None = None,
        **fields: Any,
    ) -> None:
        """Emit an event about a message. The log line names the trigger and the message, followed by `text`. `fields` are added to
        the event. An `error` at the level ERROR also goes to Sentry.
        """
        if error is not None:
            for observe in tuple(instruments.error_observers):
                observe(self._context.declaration.name, item.message.message_id, error)
        if error is not None and level >= logging.ERROR:
            log = partial(self._log, name, item, level, text, error, answer, by, fields)
            report_failure(self._context.declaration.name, item, error, log)
        elif is_event_enabled("trigger", level):
            self._log(name, item, level, text, error, answer, by, fields)

    def _log(
        self,
        name: str,
        item: WorkItem,
        level: int,
        text: str,
        error: BaseException | None,
        answer: str | None,
        by: str | None,
        fields: dict[str, Any],
    ) -> None:
        if name in _METRIC_EVENTS and self._context.declaration.join is None:
            fields["destination"] = self._context.declaration.destination.address
        if name in ("retrying", "handler_failed") and item.started:
            fields["seconds"] = round(self._context.clock.monotonic() - item.started, 6)
        emit(
            "trigger",
            name,
            f"trigger {display_name(self._context.declaration.name)!r}: message {item.id or item.message.message_id} {text}",
            level=level,
            trigger=self._context.declaration.name,
            message_id=item.message.message_id,
            id=item.id,
            delivery_count=item.arrival.delivery_count,
            attempt=item.attempt,
            error_type=type(error).__name__ if error else None,
            exception=error if level >= logging.ERROR else None,
            answer=answer,
            by=by,
            **fields,
        )
