"""Connects a receiver to its `Buffer`: requests messages, wakes the consumer, and settles, releases or discards messages.

`Intake` decides under its lock and acts outside it. It holds callbacks but no reference to its consumer or trigger, so an abandoned
consumer can be garbage collected. Only one thread at a time may use `check_out`, `put_back` and the lock-free pop of `queue`. The
rest is thread-safe. `LossReporter` reports the messages that are discarded or have expired.

`demand_unknown` means that a request or a drain did not finish, for example because a signal handler raised. The next wait resolves
this with a drain. Rules RA-5, RA-10 to RA-16, RA-26, IF-9, IF-16 to IF-18, IF-27.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Literal

from jmsclient.buffer.buffer import Buffer, BufferCounters
from jmsclient.buffer.close_report import CloseReport
from jmsclient.buffer.losses import LossCallback, LossReporter, report_interrupted
from jmsclient.buffer.pacing import ConsumerPacer
from jmsclient.buffer.settlement import group_by_receiver, settle_all
from jmsclient.clock import Clock
from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import ConnectionLostError, JmsClientError, UnsupportedFeatureError
from jmsclient.events import emit
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import ACCEPT, EXPIRE, RELEASE, Arrival, Outcome, Receiver, Verb
from jmsclient.transport.receiver import RenewableSink

_settled = attrgetter("settled")


def _ignore(*_: object) -> None:
    """Do nothing. This is the default for optional callbacks."""


def is_non_persistent(arrival: Arrival) -> bool:
    """Return whether the message was sent as non-persistent. A backend may mark it as persistent to have it kept."""
    return not (arrival.persistent and arrival.content.header("persistent"))


class Intake(RenewableSink):
    """The sink of one receiver. It buffers the arriving messages and controls the demand for more.

    Args:
        window: The limit on requested and buffered messages. With 0, only `request_one` requests messages.
        window_bytes: The same limit in bytes.
        refill: The percentage of the window at or below which more messages are requested.
        take_on_arrival: Accept non-persistent messages as they arrive, with one call per batch.
        counts_unsettled: Count messages from `check_out` against the window until they are settled, as triggers do (IF-17).
        records_hand_over: Notify the broker before the application gets a persistent message.
        sent_settled: The broker may settle any message as it sends it, so persistent messages can be lost too.
        on_demand: Request nothing until `request_window` or `request_one` is called.
        wake_on_every_batch: Call `on_arrival` even if older messages are buffered, because the owner may use messages out of
            order.
        clock: The source of arrival and expiry times.
        on_arrival: Wakes the owner. It runs on the backend's thread and must be fast.
        on_closed: Called when the broker or a failure closes the receiver.
        on_discard: Called with a reason and the ids of lost messages. The reason is "expired", "unread" (taken, and still buffered
            at the close) or "failed" (taken, and the listener raised).
        on_lost: Called with the kept messages of a lost connection, if the broker may count them as delivered.
        on_release: Called with the messages that are about to be released.
        on_batch: Called with each batch before it is buffered. This callback and `on_lost` run on the backend's thread.
    """

    def __init__(
        self,
        *,
        window: int,
        window_bytes: int = 8 << 20,
        refill: int | Literal["empty"] = 75,
        take_on_arrival: bool = False,
        counts_unsettled: bool = False,
        records_hand_over: bool = False,
        sent_settled: bool = False,
        on_demand: bool = False,
        wake_on_every_batch: bool = False,
        clock: Clock,
        on_arrival: Callable[[], None],
        on_closed: Callable[[Exception | None], None] = _ignore,
        on_discard: LossCallback = _ignore,
        on_lost: Callable[[Sequence[Arrival]], None] = _ignore,
        on_release: Callable[[Sequence[Arrival]], None] = _ignore,
        on_batch: Callable[[Sequence[Arrival]], None] | None = None,
    ) -> None:
        self.buffer = Buffer(window=window, window_bytes=window_bytes, refill=refill, counts_unsettled=counts_unsettled)
        self.queue = self.buffer.queue
        self.pacer: ConsumerPacer | None = None
        """Limits the requests of a consumer whose broker counts returned messages. Set it before `start`."""
        self.dead_letters_expired = False
        """Whether `check_out` also returns the expired messages that the broker cannot take back, marked as `EXPIRED`."""
        self._is_suspended = False
        self.demand_unknown = False
        self.closed_error: Exception | None = None
        self.idle = on_demand
        """Whether the application has stopped receiving. No messages are requested until it receives again (RA-13)."""
        self.demand_suspended = False
        """Whether a recover or rollback is releasing messages. This suspends requests, even if another thread calls `start`."""
        self.ended = False
        """Whether no more messages will arrive, because the client or the broker closed the receiver, or it was lost."""
        self.take_on_arrival = take_on_arrival
        """Whether non-persistent messages are acknowledged as they arrive."""
        self.records_hand_over = records_hand_over
        """Whether the current broker must be notified before the application gets a persistent message (IF-11)."""
        self._get_records_hand_over: Callable[[], bool] | None = None
        self._sent_settled = sent_settled
        self.wake_on_every_batch = wake_on_every_batch
        self._clock = clock
        self._on_arrival = on_arrival
        self._on_closed = on_closed
        self.losses = LossReporter(on_discard)
        self._on_lost = on_lost
        self._on_release = on_release
        self._on_batch = on_batch
        self._receiver: Receiver | None = None
        self._current_receiver: Receiver | None = None  # The receiver on the current connection, or None during an outage.
        self._reconnects = False  # whether `_receiver` survives a reconnect
        self._running = False
        self._active_drains = 0  # a receive and the background executor may drain at the same time
        # Guards the buffer's counters and its queue, except for pops from the head. Never call the receiver or a callback while
        # holding it.
        self._lock = threading.Lock()

    # -- demand -----------------------------------------------------------------------------------------------------

    def set_window(self, window: int, *, take_on_arrival: bool) -> None:
        """Change the window and `take_on_arrival` before `start`, once the broker's read ahead default is known (RA-1)."""
        self.buffer.set_window(window)
        self.take_on_arrival = take_on_arrival

    def resize(self, window: int) -> None:
        """Change the window of a running intake, and request any messages that now fit."""
        with self._lock:
            self.buffer.resize(window)
        self.top_up()

    def attach(self, receiver: Receiver, records_hand_over: Callable[[], bool] | None = None) -> None:
        """Set the receiver on which messages are requested and settled. This does not request any yet.

        `records_hand_over` is called after each reconnect, because the new broker may be a different product. It must not keep a
        session or a connection alive.
        """
        with self._lock:
            self._get_records_hand_over = records_hand_over
            self._receiver = receiver
            self._current_receiver = receiver.present
            self._reconnects = self._current_receiver is not receiver

    def renewed(self) -> None:
        """Handle the loss or the restoration of the receiver's connection. The reconnecting receiver calls this method.

        The old connection's demand no longer exists, and the broker has requeued the kept messages. Taken messages stay buffered,
        because the broker no longer has them. If there is a new connection, this requests the window again.
        """
        with self._lock:
            current = None if self._receiver is None else self._receiver.present
            if current is self._current_receiver or self.ended:
                return
            self._current_receiver = current
            self.buffer.record_drain()
            lost = self.buffer.release(lambda arrival: not arrival.settled and arrival.receiver is not current)
            self.demand_unknown = False
            broker_counts_on_send = not self.records_hand_over
            if current is not None and self._get_records_hand_over is not None:
                self.records_hand_over = self._get_records_hand_over()
        if lost and broker_counts_on_send:
            self._on_lost(lost)
        if self._is_suspended and current is not None:
            current.set_suspended(True)
        self.top_up()
        self._on_arrival()

    def start(self) -> None:
        """Allow requests, and request enough messages to fill the window (RA-12)."""
        self._running = True
        self.top_up()

    def stop(self) -> None:
        """Stop requesting messages. Those already requested may still arrive (RA-12)."""
        self._running = False

    def set_suspended(self, is_suspended: bool) -> None:
        """Pass a change of `Receiver.set_suspended` to the receiver, also after each reconnect."""
        was_suspended, self._is_suspended = self._is_suspended, is_suspended
        if was_suspended != is_suspended and (receiver := self._current_receiver) is not None:
            receiver.set_suspended(is_suspended)

    @waits
    def stop_and_drain(self, deadline: float | None) -> WaitSteps[None]:
        """Stop requesting messages, and drain the outstanding demand. If the drain fails, emit an event instead of raising."""
        self.stop()
        try:
            yield from as_steps(self.drain, deadline)
        except JmsClientError as error:
            emit("intake", "drain_failed", f"releasing messages without a drain: {error}", level=logging.WARNING)

    def _may_request(self) -> bool:
        return self._running and not self._active_drains and not self.ended and not self.idle and not self.demand_suspended

    def top_up(self) -> None:
        """Request enough messages to fill the window, if the buffer has fallen to its refill threshold (RA-10)."""
        try:
            while self._may_request():
                # Read the receiver and plan the request under the same lock. Otherwise another thread could reconnect between the
                # two steps, and the buffer would wait forever for messages that were requested from the lost receiver.
                with self._lock:
                    receiver = self._current_receiver
                    if self.pacer is not None:
                        self.pacer.update(self._clock.monotonic())
                    count = 0 if receiver is None else self.buffer.plan_request()
                if not count or receiver is None:
                    return
                receiver.request(count)
                # So many messages arrived during the request that no further refill is needed.
                if len(self.queue) > self.buffer.refill_mark:
                    return
        except BaseException:
            self.demand_unknown = True
            raise

    def request_window(self) -> None:
        """Leave the idle state and keep the window filled, because the application is receiving (RA-13)."""
        self.idle = False
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()

    @waits
    def end_demand(self, deadline: float | None) -> WaitSteps[None]:
        """Drain the outstanding demand, and request nothing until the application receives again (RA-13, IF-18).

        If the broker cannot drain, the demand is only withdrawn, so messages may still arrive. Raises as `drain` does.
        """
        self.idle = True
        if (self.buffer.granted or self.demand_unknown) and not (yield from as_steps(self.drain, deadline)):
            receiver = self._current_receiver
            count = 0 if receiver is None else (yield from as_steps(receiver.withdraw))
            with self._lock:
                if receiver is self._current_receiver:
                    self.buffer.record_withdrawal(count)
            self.top_up()  # the application may have started to receive again meanwhile

    @property
    def running(self) -> bool:
        """Whether requests are allowed, which is the case between `start` and `stop`."""
        return self._running

    @property
    def holds_messages(self) -> bool:
        """Whether the intake has kept messages or outstanding demand, either of which withholds messages from other consumers."""
        return not self.ended and (self.buffer.granted > 0 or not all(map(_settled, self.queue.copy())))

    def release_idle(self, deadline: float | None) -> int | None:
        """Cancel the demand and release the kept messages of an idle application. Taken messages stay buffered (RA-13).

        Return the number released, or None if no messages were kept or requested. Runs in the background, and raises as `drain`
        does.
        """
        if not self.holds_messages:
            return None
        try:
            self.end_demand(deadline)
        finally:
            released = self.release_buffered()
            self.top_up()  # the application may have started to receive again meanwhile
            self._on_arrival()
        return released

    def purge(self, age: float, *, releasable: bool) -> list[tuple[Arrival, float, bool]]:
        """Remove the messages buffered for at least `age` seconds. Return each with its age and whether it was kept (RA-11).

        Taken messages are dropped. Kept messages are released only if `releasable`, which means that the broker does not count a
        release as a delivery. The buffer is not refilled until the next receive.
        """
        now = self._clock.monotonic()
        with self._lock:
            ages = self.buffer.older_than(now, age)
            if not ages:
                return []
            removed = self.buffer.remove(lambda arrival: id(arrival) in ages and (arrival.settled or releasable))
            self.buffer.purged += len(removed)
        purged = [(arrival, ages[id(arrival)], not arrival.settled) for arrival in removed]
        settle_all([arrival for arrival, _, kept in purged if kept], RELEASE)
        self._on_arrival()
        return purged

    def release_held(self, age: float) -> list[Arrival]:
        """Release and return the kept messages that have been buffered for at least `age` seconds.

        This prevents them from reaching the broker's hold limit (RA-15). The buffer is not refilled until the next receive.
        """
        now = self._clock.monotonic()
        with self._lock:
            ages = self.buffer.older_than(now, age)
            if not ages:
                return []
            held = self.buffer.release(lambda arrival: id(arrival) in ages and not arrival.settled)
        settle_all(held, RELEASE)
        self._on_arrival()
        return held

    def request_one(self) -> None:
        """Request one message for a waiting receive or an idle listener, if the consumer has no window (IF-17)."""
        self.idle = False  # the application is receiving again (RA-13)
        try:
            if self._may_request():
                with self._lock:
                    receiver = self._current_receiver
                    planned = receiver is not None and self.buffer.plan_single_request()
                if planned and receiver is not None:
                    receiver.request(1)
        except BaseException:
            self.demand_unknown = True
            raise

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[bool]:
        """Receive the messages in transit and cancel the remaining demand (IF-18).

        Afterwards, even after an error, the window is requested again unless the intake is stopped or idle. Return False if the
        broker cannot drain, in which case the demand stays outstanding. Raises RequestTimeoutError at the deadline, and
        ConnectionLostError if the connection was lost and the receiver does not reconnect.
        """
        receiver = self._current_receiver
        if receiver is None or self.ended:
            return True
        try:
            with self._lock:
                self._active_drains += 1
            self.demand_unknown = True
            yield from as_steps(receiver.drain, deadline)
            self._record_drain(receiver)
        except ConnectionLostError:
            if not self._reconnects:
                raise
            self._record_drain(receiver)  # the lost connection has already cancelled the demand
        except UnsupportedFeatureError:
            self.demand_unknown = False
            return False
        finally:
            with self._lock:
                self._active_drains -= 1
            # Refill the window even if the drain failed. No request was sent while the drain ran, not even on a new connection.
            self.top_up()
        return True

    def doubt_empty_drain(self) -> float | None:
        """Return the seconds that a poll waits before it repeats a drain that brought no message, or None to end the poll."""
        receiver = self._current_receiver
        if receiver is None or not self._running or self.ended or self.demand_unknown:
            return None
        return receiver.doubt_empty_drain()

    def _record_drain(self, receiver: Receiver) -> None:
        with self._lock:
            # After a reconnect, the outstanding demand belongs to the new receiver and must not be reset.
            if receiver is self._current_receiver:
                self.buffer.record_drain()
        self.demand_unknown = False

    # -- receiver callbacks -----------------------------------------------------------------------------------------

    def delivered(self, batch: list[Arrival]) -> None:
        """Buffer a batch from the receiver.

        Messages are buffered before they are accepted, so that the broker or the buffer has each message at all times.
        """
        if self._on_batch is not None:
            self._on_batch(batch)
        now = self._clock.monotonic()
        with self._lock:
            obsolete = self._is_obsolete(batch[0].receiver)
            wake = not obsolete and self.buffer.add(batch, now)
            may_overflow = self.buffer.may_overflow
            surplus = self.buffer.remove_surplus(len(batch)) if may_overflow and not obsolete else []
        if obsolete:
            self._release_late_arrivals(batch)
            return
        if may_overflow:
            self._enforce_byte_window(batch[0].receiver, surplus)
        if self.take_on_arrival:
            taken = [arrival for arrival in batch if not arrival.persistent]
            if unsettled := [arrival for arrival in taken if not arrival.settled]:
                unsettled[0].receiver.settle(unsettled, ACCEPT)  # all messages of a batch have the same receiver
            self.buffer.taken += len(taken)
        if wake or self.wake_on_every_batch:
            self._on_arrival()

    def _is_obsolete(self, receiver: Receiver) -> bool:
        """Return whether to refuse this receiver's messages, because the intake has ended or their connection was lost.

        The caller holds the lock.
        """
        return self.ended or (self._reconnects and receiver is not self._current_receiver)

    def _release_late_arrivals(self, late: list[Arrival]) -> None:
        """Release messages that arrived after a close or a lost connection. Report pre-settled messages as lost."""
        lost = [arrival for arrival in late if arrival.settled]
        settle_all(late, RELEASE)
        self.losses.report("unread", lost)

    def _enforce_byte_window(self, receiver: Receiver, surplus: list[Arrival]) -> None:
        """Reduce the demand after messages turned out to be larger than expected (RA-9).

        The surplus goes back to the broker if the broker can treat it as never sent. Otherwise it stays buffered, and excessive
        demand is withdrawn. The next request is based on the new message size.
        """
        count = receiver.refuse(surplus) if surplus else None
        if count is None:
            if surplus:
                self._restore_surplus(receiver, surplus)
            count = receiver.withdraw() if self.buffer.over_requested else 0
            if not count:
                return
        with self._lock:
            if receiver is self._current_receiver or not self._reconnects:
                self.buffer.record_withdrawal(count)
        self.top_up()

    def _restore_surplus(self, receiver: Receiver, surplus: list[Arrival]) -> None:
        """Put the messages that exceeded the byte window back into the buffer, because the broker would not take them back."""
        with self._lock:
            obsolete = self._is_obsolete(receiver)
            if not obsolete:
                self.buffer.restore(surplus)
        if obsolete:
            self._release_late_arrivals(surplus)
        self._on_arrival()  # Wake the consumer, because it may have found the buffer empty while these messages were removed.

    def closed(self, error: Exception | None) -> None:
        """Handle the broker's close of the receiver. The kept messages leave the buffer, because the broker has requeued them."""
        with self._lock:
            if self.ended:
                return
            self.ended = True
            self._running = False
            self.closed_error = error
            self.buffer.release(lambda arrival: not arrival.settled)
        self._on_closed(error)
        self._on_arrival()

    def recall(self) -> None:
        """Release the kept messages because consumption was paused. Request the window again, so that delivery can resume."""
        self.release_buffered()
        self.top_up()
        self._on_arrival()

    # -- checking out messages, on the owner's thread ---------------------------------------------------------------

    def check_out(self, limit: int) -> list[Arrival]:
        """Return up to `limit` messages from the head of the buffer. Expired messages are settled and skipped (RA-11)."""
        if not self.queue:
            return []
        with self._lock:
            arrivals, expired = self.buffer.check_out(limit, self._clock.wall())
        return self._finish_check_out(arrivals, expired)

    def check_out_selected(self, chosen: Sequence[Arrival]) -> list[Arrival]:
        """Return the `chosen` messages from any position in the buffer. Skip those that have expired or are no longer buffered."""
        with self._lock:
            arrivals, expired = self.buffer.check_out_selected(chosen, self._clock.wall())
        return self._finish_check_out(arrivals, expired)

    def _finish_check_out(self, arrivals: list[Arrival], expired: Sequence[Arrival]) -> list[Arrival]:
        if expired:
            arrivals[:0] = kept = self._expire(expired)
            self.losses.report("expired", [arrival for arrival in expired if arrival not in kept])
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()
        return arrivals

    def _expire(self, expired: Sequence[Arrival]) -> list[Arrival]:
        """Leave expired messages to the broker. Return those that the owner has to dead-letter instead."""
        unsettled = [arrival for arrival in expired if not arrival.settled]
        refused = [arrival for receiver, group in group_by_receiver(unsettled) for arrival in receiver.expire(group)]
        if not self.dead_letters_expired:
            settle_all(refused, EXPIRE)
            return []
        with self._lock:
            self.buffer.check_out_expired(refused)
        return refused

    def put_back(self, arrivals: Sequence[Arrival]) -> None:
        """Return unused messages from `check_out` to the head of the buffer, in order."""
        with self._lock:
            self.buffer.put_back(arrivals)
        self._on_arrival()

    def has_lost(self, arrival: Arrival) -> bool:
        """Return whether a message's connection or receiver was lost, and another may take its place."""
        with self._lock:
            # Ask the receiver, because `_current_receiver` changes only after the loss has been logged.
            return self._reconnects and (self._receiver is None or arrival.receiver is not self._receiver.present)

    def receives_from(self, receiver: Receiver) -> bool:
        """Return whether this backend receiver is open, and is still the one that delivers to this intake."""
        return not self.ended and self._receiver is not None and self._receiver.present is receiver

    def drop_if_lost(self, arrival: Arrival) -> None:
        """Remove a kept message after `put_back` if its connection was lost meanwhile, because the broker redelivers it."""
        with self._lock:
            if self._is_obsolete(arrival.receiver):
                self.buffer.release(lambda each: each is arrival)

    def redeliver_taken(self, arrival: Arrival) -> None:
        """Put a delivered read-ahead message back at the head of the buffer, because the broker no longer has it (IF-39).

        The message counts as fetched again, and its delivery count increases. Any thread may call this.
        """
        if arrival.delivery_count > 0:
            arrival.delivery_count += 1
        arrival.handed_over = False
        with self._lock:
            self.buffer.fetched += 1
            self.queue.appendleft(arrival)
        self._on_arrival()

    def drop_lost(self) -> bool:
        """Count a popped message as released, because its connection was lost before it could be delivered.

        Return True if the broker will redeliver it after a reconnect. Return False, and count nothing, if the receiver does not
        reconnect.
        """
        if self._reconnects:
            with self._lock:
                self.buffer.released += 1
        return self._reconnects

    def drop_expired(self, arrival: Arrival) -> None:
        """Settle and count a popped message that has expired. It is reported with other losses before the next wait."""
        with self._lock:
            self.buffer.expired += 1
        self._expire([arrival])
        self.losses.add("expired", arrival)

    def handing_over(self, arrivals: Sequence[Arrival]) -> None:
        """Record that these messages are about to be delivered, and notify the broker if it tracks that (IF-11)."""
        if self.records_hand_over:
            persistent = [arrival for arrival in arrivals if arrival.persistent and not arrival.settled]
            for receiver, group in group_by_receiver(persistent):
                try:
                    receiver.handing_over(group)
                # After a reconnect the broker redelivers these messages. The caller decides whether to process them now.
                except ConnectionLostError:
                    if not self._reconnects:
                        raise
        newly_delivered = 0
        for arrival in arrivals:
            if not arrival.handed_over:
                arrival.handed_over = True
                newly_delivered += 1
        with self._lock:
            self.buffer.delivered += newly_delivered

    # -- settling ---------------------------------------------------------------------------------------------------

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Settle messages with one outcome, each on its own receiver. Idempotent and thread-safe."""
        if not arrivals:
            return
        if outcome.verb is Verb.RELEASE:
            self._on_release(arrivals)
        settle_all(arrivals, outcome)
        with self._lock:
            _, undelivered = self.buffer.forget(arrivals)
            if outcome.verb is Verb.RELEASE:
                self.buffer.released += undelivered
            else:
                self.buffer.delivered += undelivered
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()

    def release_counts(self, capabilities: Capabilities) -> bool:
        """Return whether the broker counts a release from this receiver as a delivery."""
        return not capabilities.release_without_count or (self._receiver is not None and self._receiver.release_counts)

    def release_buffered(self, predicate: Callable[[Arrival], bool] | None = None) -> int:
        """Release the kept messages, or only those that match `predicate`, and return their number (RA-14).

        Their delivery counts do not change. Taken messages stay buffered.
        """
        excluded = set() if predicate is None else {id(arrival) for arrival in self.queue.copy() if not predicate(arrival)}
        with self._lock:
            if self.pacer is not None:
                self.pacer.restart()
            kept = self.buffer.release(lambda arrival: not arrival.settled and id(arrival) not in excluded)
        self._on_release(kept)
        settle_all(kept, RELEASE)
        return len(kept)

    def discard_taken(self) -> int:
        """Discard and report every buffered taken message (RA-16), and return their number."""
        self.losses.flush()
        with self._lock:
            discarded, interrupted = self.buffer.discard_taken(sent_settled=self._sent_settled)
        report_interrupted(interrupted)
        self.losses.report("unread", discarded)
        return len(discarded)

    def discard_non_persistent(self) -> int:
        """Discard and report the buffered non-persistent messages, taken or kept (RA-16), and return their number."""
        with self._lock:
            discarded = self.buffer.remove(is_non_persistent)
            self.buffer.discarded += len(discarded)
        settle_all([arrival for arrival in discarded if not arrival.settled], ACCEPT)
        self.losses.report("unread", discarded)
        return len(discarded)

    # -- closing ----------------------------------------------------------------------------------------------------

    def defer_releases(self) -> bool:
        """Call `Receiver.defer_releases` on the current receiver. During an outage, the broker already has the messages."""
        return (receiver := self._current_receiver) is not None and receiver.defer_releases()

    def close(self, deadline: float | None, *, discard_taken: bool = True, keep_receiver: bool = False) -> CloseReport:
        """Drain until `deadline`, release the kept messages, discard the taken ones and close the receiver. Idempotent.

        If the drain fails, this emits an event and continues. Without `discard_taken`, taken messages stay buffered. With
        `keep_receiver`, the receiver stays open so that the session can still settle messages on it (IF-27).
        """
        self._running = False
        try:
            self.drain(deadline)
        except JmsClientError as error:
            emit("intake", "drain_failed", f"closing without a drain: {error}", level=logging.WARNING)
        with self._lock:
            self.ended = True
        released = self.release_buffered()
        discarded = self.discard_taken() if discard_taken else 0
        if not keep_receiver:
            self.close_receiver(deadline)
        self._on_arrival()
        return CloseReport(released=released, discarded=discarded)

    def close_receiver(self, deadline: float | None) -> None:
        """Close the receiver. Idempotent. An error is only emitted as an event, because a broken receiver needs no closing."""
        receiver = self._receiver
        if receiver is not None:
            try:
                receiver.close(deadline)
            except JmsClientError as error:
                emit("intake", "close_failed", f"the receiver could not be closed: {error}", level=logging.WARNING)

    # -- statistics -------------------------------------------------------------------------------------------------

    @property
    def read_ahead_note(self) -> str:
        """The backend's additional explanation for `ReadAhead.explain`, or an empty string."""
        receiver = self._current_receiver or self._receiver
        return "" if receiver is None else receiver.read_ahead_note

    @property
    def buffered(self) -> int:
        """The number of buffered messages, both kept and taken."""
        return len(self.queue)

    @property
    def buffered_taken(self) -> int:
        """The number of buffered messages that are already acknowledged, so that the broker no longer has them."""
        return sum(arrival.settled for arrival in self.queue.copy())

    @property
    def has_session_per_message(self) -> bool:
        """The current receiver's value of `Receiver.has_session_per_message`."""
        return (receiver := self._current_receiver) is not None and receiver.has_session_per_message

    @property
    def keeps_groups(self) -> bool:
        """The current receiver's value of `Receiver.keeps_groups`."""
        return (receiver := self._current_receiver) is not None and receiver.keeps_groups

    @property
    def fills_batches(self) -> bool:
        """The current receiver's value of `Receiver.fills_batches`."""
        return (receiver := self._current_receiver) is None or receiver.fills_batches

    @property
    def hold_limit(self) -> float | None:
        """Seconds for which the broker lets the current receiver hold an unsettled message, or None if it reports no limit."""
        receiver = self._current_receiver
        return None if receiver is None else receiver.hold_limit

    @property
    def oldest_age(self) -> float:
        """Seconds that the oldest message has been buffered."""
        return self.buffer.oldest_age(self._clock.monotonic())

    @property
    def counters(self) -> BufferCounters:
        """A snapshot of the buffer's counters (RA-26)."""
        with self._lock:
            return self.buffer.counters()
