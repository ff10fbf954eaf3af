"""Connects a receiver to its `Buffer`: requests messages, wakes the consumer, and settles, releases or discards messages.

`Intake` decides under its lock and acts outside it. It holds two callbacks but no reference to its consumer or trigger, so an
abandoned consumer can be garbage collected. `take`, `put_back` and the lock-free pop of `queue` are for one thread at a time;
the rest is thread-safe. `LossReporter` reports the messages that it discards or finds expired.

`unsure` means that a signal handler raised while demand was changing, so the outstanding demand is unknown. The next wait
resolves it with a drain. Rules RA-5, RA-10 to RA-16, RA-26, IF-9, IF-16 to IF-18, IF-27.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Literal

from jmsclient.clock import Clock
from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import ConnectionLostError, JmsClientError, UnsupportedFeatureError
from jmsclient.events import emit
from jmsclient.prefetch.buffer import Buffer, BufferCounters
from jmsclient.prefetch.losses import LossCallback, LossReporter, report_interrupted
from jmsclient.prefetch.settlement import group_by_receiver, settle_all
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import ACCEPT, EXPIRE, RELEASE, Arrival, Outcome, Receiver, Verb


@dataclass(frozen=True, slots=True)
class CloseReport:
    """What happened to a consumer's buffered messages when it closed."""

    delivered: int = 0
    """Messages delivered to the listener during the close."""
    released: int = 0
    """Messages returned to the broker."""
    discarded: int = 0
    """Messages lost because they were already acknowledged."""


_settled = attrgetter("settled")


def _ignore(*_: object) -> None:
    """Do nothing; the default for optional callbacks."""


class Intake:
    """See the module. `window` in messages (0: demand only through `request_one`), `window_bytes` in bytes, `refill` in percent.

    `take_on_arrival`: non-persistent arrivals are settled ACCEPT on arrival, one call a batch.
    `counts_unsettled`: the window bounds what
    is granted, buffered and taken out but unsettled (triggers, IF-17); otherwise what is granted and buffered.
    `records_hand_over`: the capability of that name. `sent_settled`: the provider may settle when it sends, whatever the message,
    so that a persistent one can be lost like any other. `on_demand`: nothing is asked for before
    `asked`. `wake_on_every_batch`: messages may be taken past others that wait, so `on_arrival` is called for every batch;
    else after a batch
    that a waiter may be waiting for. That is on the backend's thread, and must be cheap. `on_closed` is called when the receiver is
    gone without our doing; `on_discard` with the ids of messages that nobody will handle, and why:
    `unread` (taken ones, at the end),
    `failed` (taken ones) or `expired`.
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
        on_batch: Callable[[Sequence[Arrival]], None] | None = None,
    ) -> None:
        self.buffer = Buffer(window=window, window_bytes=window_bytes, refill=refill, counts_unsettled=counts_unsettled)
        self.queue = self.buffer.queue
        self.demand_unknown = False
        self.closed_error: Exception | None = None
        self.idle = on_demand
        """The application does not ask for messages: there is no demand until it does (RA-13)."""
        self.demand_suspended = False
        """Messages are going back: nothing is asked for, even if another thread calls `start` meanwhile."""
        self.ended = False
        """No message will arrive any more: closed by us, by the peer, or lost."""
        self.take_on_arrival = take_on_arrival
        """Non-persistent arrivals are acknowledged when they come."""
        self.records_hand_over = records_hand_over
        """The present provider has to be told before the application sees a persistent message (IF-11)."""
        self._get_records_hand_over: Callable[[], bool] | None = None
        self._sent_settled = sent_settled
        self._wake_on_every_batch = wake_on_every_batch
        self._clock = clock
        self._on_arrival = on_arrival
        self._on_closed = on_closed
        self.losses = LossReporter(on_discard)
        self._on_lost = on_lost
        """Called with what was kept here when its link was lost, where the provider may count what it sent; on the backend's
        thread."""
        self._on_batch = on_batch
        """Called with each batch before it is buffered; on the backend's thread."""
        self._receiver: Receiver | None = None
        self._current_receiver: Receiver | None = None  # of that, the one to ask; None during an outage
        self._reconnects = False  # it outlives links
        self._running = False
        self._active_drains = 0  # drains that run: a receive's and the background executor's may overlap
        self._lock = threading.Lock()  # guards the buffer's figures and all but the left end of its queue; no call out under it

    # -- demand -----------------------------------------------------------------------------------------------------

    def set_window(self, window: int, *, take_on_arrival: bool) -> None:
        """Decide anew how much to ask for and whether to take, once the receiver said what the provider's default is (RA-1);
        before `start`."""
        self.buffer.set_window(window)
        self.take_on_arrival = take_on_arrival

    def attach(self, receiver: Receiver, records_hand_over: Callable[[], bool] | None = None) -> None:
        """The receiver to ask and to settle on; no demand yet. `records_hand_over` is asked again after each outage, for the next
        link may be to another product; it must not keep a session or a connection alive."""
        with self._lock:
            self._get_records_hand_over = records_hand_over
            self._receiver = receiver
            self._current_receiver = receiver.present
            self._reconnects = self._current_receiver is not receiver

    def renewed(self) -> None:
        """See `RenewableSink`: what was asked for will not come, and what is kept has gone back with its link. What was taken stays,
        for the provider has it no more. The window is asked for where there is a link."""
        with self._lock:
            current = None if self._receiver is None else self._receiver.present
            if current is self._current_receiver or self.ended:
                return
            self._current_receiver = current
            self.buffer.record_drain()
            lost = self.buffer.release(lambda arrival: not arrival.settled and arrival.receiver is not current)
            self.demand_unknown = False
            counts_sent = not self.records_hand_over
            if current is not None and self._get_records_hand_over is not None:
                self.records_hand_over = self._get_records_hand_over()
        if lost and counts_sent:
            self._on_lost(lost)
        self.top_up()
        self._on_arrival()

    def start(self) -> None:
        """Allow demand and request the window (RA-12)."""
        self._running = True
        self.top_up()

    def stop(self) -> None:
        """Request nothing more; what was granted may still arrive (RA-12)."""
        self._running = False

    @waits
    def stop_and_drain(self, deadline: float | None) -> WaitSteps[None]:
        """Stop demand and take back what is granted, having received what was on its way. A provider that does not answer in time
        is told as an event."""
        self.stop()
        try:
            yield from as_steps(self.drain, deadline)
        except JmsClientError as error:
            emit("intake", "drain_failed", f"releasing messages without a drain: {error}", level=logging.WARNING)

    def _may_request(self) -> bool:
        return self._running and not self._active_drains and not self.ended and not self.idle and not self.demand_suspended

    def top_up(self) -> None:
        """Request what the window has room for, if the refill share is reached (RA-10)."""
        try:
            while self._may_request():
                with self._lock:  # who is asked for what is decided at once: a lost receiver owes nothing
                    receiver = self._current_receiver
                    count = 0 if receiver is None else self.buffer.plan_request()
                if not count or receiver is None:
                    return
                receiver.request(count)
                if len(self.queue) > self.buffer.refill_mark:  # what came at once is enough: no second plan
                    return
        except BaseException:
            self.demand_unknown = True
            raise

    def request_window(self) -> None:
        """The application asks for messages: the window, from now on (RA-13)."""
        self.idle = False
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()

    @waits
    def end_demand(self, deadline: float | None) -> WaitSteps[None]:
        """The application asks no more: take all demand back, having received what was on its way, until it asks again (RA-13,
        IF-18). Where the provider cannot drain, demand is lowered, and something may come yet. Raises as `drain`."""
        self.idle = True
        if (self.buffer.granted or self.demand_unknown) and not (yield from as_steps(self.drain, deadline)):
            receiver = self._current_receiver
            count = 0 if receiver is None else (yield from as_steps(receiver.withdraw))
            with self._lock:
                if receiver is self._current_receiver:
                    self.buffer.record_withdrawal(count)
            self.top_up()  # asked for meanwhile

    @property
    def running(self) -> bool:
        """Demand is allowed: `start` was called, and no `stop` since."""
        return self._running

    @property
    def holds_messages(self) -> bool:
        """Others may miss something: kept messages wait here, or some are asked for."""
        return not self.ended and (self.buffer.granted > 0 or not all(map(_settled, self.queue.copy())))

    def release_idle(self, deadline: float | None) -> int | None:
        """The application takes nothing: take demand back and release what is kept; taken ones stay (RA-13). How many went back;
        None where nothing was to be taken back. In the background. Raises as `drain`."""
        if not self.holds_messages:
            return None
        try:
            self.end_demand(deadline)
        finally:
            released = self.release_buffered()
            self.top_up()  # asked for meanwhile
            self._on_arrival()
        return released

    def purge(self, age: float, *, releasable: bool) -> list[tuple[Arrival, float, bool]]:
        """Take out what has waited `age` seconds or longer: taken ones are dropped, kept ones released where the provider can do
        that without counting it; with the seconds that each has waited and whether it was
        kept (RA-11). Asks for nothing: the next receive does."""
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
        """Give back every kept message that has waited `age` seconds or longer, before its provider's limit ends the hold (RA-15);
        which they are. Asks for nothing: the next receive does."""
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
        """Demand for one message, while a receive waits or a listener is idle, where there is no window (IF-17)."""
        self.idle = False  # the application asks again (RA-13)
        try:
            if self._may_request():
                with self._lock:
                    receiver = self._current_receiver
                    wanted = receiver is not None and self.buffer.plan_single_request()
                if wanted and receiver is not None:
                    receiver.request(1)
        except BaseException:
            self.demand_unknown = True
            raise

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[bool]:
        """Take all demand back, having received what was on its way (IF-18); then ask for the window again, however this ended,
        where there is one and the application asks for messages.

        False where the provider cannot drain; what was granted then stays granted. Raises RequestTimeoutError, and
        ConnectionLostError where the link is not tried again. For one thread at a time.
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
            self._record_drain(receiver)  # a lost link owes nothing
        except UnsupportedFeatureError:
            self.demand_unknown = False
            return False
        finally:
            with self._lock:
                self._active_drains -= 1
            self.top_up()  # late too: nothing was asked for meanwhile, not even of a link that took its place
        return True

    def _record_drain(self, receiver: Receiver) -> None:
        with self._lock:
            if receiver is self._current_receiver:  # else what is asked for since is another's
                self.buffer.record_drain()
        self.demand_unknown = False

    # -- what a receiver pushes -------------------------------------------------------------------------------------

    def delivered(self, batch: list[Arrival]) -> None:
        """See `Sink`. Appended first and settled then: a message is never in neither place."""
        if self._on_batch is not None:
            self._on_batch(batch)
        now = self._clock.monotonic()
        with self._lock:
            obsolete = self._is_obsolete(batch[0].receiver)
            wake = None if obsolete else self.buffer.add(batch, now)
            may_overflow = self.buffer.may_overflow
            surplus = self.buffer.remove_surplus(len(batch)) if may_overflow and not obsolete else []
        if wake is None:
            self._release_late_arrivals(batch)
            return
        if may_overflow:
            self._enforce_byte_window(batch[0].receiver, surplus)
        if self.take_on_arrival:
            taken = [arrival for arrival in batch if not (arrival.persistent or arrival.settled)]
            if taken:
                taken[0].receiver.settle(taken, ACCEPT)  # a batch comes from one
                self.buffer.taken += len(taken)
        if wake or self._wake_on_every_batch:
            self._on_arrival()

    def _is_obsolete(self, receiver: Receiver) -> bool:
        """Nothing of it is wanted: this has ended, or its link was lost. Under the lock."""
        return self.ended or (self._reconnects and receiver is not self._current_receiver)

    def _release_late_arrivals(self, late: list[Arrival]) -> None:
        """Nobody wants these any more. One that the provider settled when it sent it cannot go back, and is gone."""
        lost = [arrival for arrival in late if arrival.settled]
        settle_all(late, RELEASE)
        self.losses.report("unread", lost)

    def _enforce_byte_window(self, receiver: Receiver, surplus: list[Arrival]) -> None:
        """Messages may be larger than the demand was meant for (RA-9): what does not fit goes back, where the provider takes it as
        if it had never come; else the demand that is not on its way yet is taken back. Then ask by their size."""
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
        """The provider does not take it back."""
        with self._lock:
            obsolete = self._is_obsolete(receiver)
            if not obsolete:
                self.buffer.restore(surplus)
        if obsolete:
            self._release_late_arrivals(surplus)
        self._on_arrival()  # whoever found the buffer empty meanwhile may be waiting

    def closed(self, error: Exception | None) -> None:
        """See `Sink`: the peer closed the receiver. What waits and was not taken has gone back with it."""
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
        """See `Sink`: what is kept and buffered goes back; the window is asked for again, so that it comes when it may."""
        self.release_buffered()
        self.top_up()
        self._on_arrival()

    # -- taking, for the thread that uses it ------------------------------------------------------------------------

    def take(self, limit: int) -> list[Arrival]:
        """Up to `limit` arrivals from the head; expired ones are settled and counted instead (RA-11)."""
        if not self.queue:
            return []
        with self._lock:
            arrivals, expired = self.buffer.take(limit, self._clock.wall())
        self._finish_take(expired)
        return arrivals

    def take_selected(self, chosen: Sequence[Arrival]) -> list[Arrival]:
        """As `take`, but only these, wherever they wait; without those that are gone meanwhile."""
        with self._lock:
            arrivals, expired = self.buffer.take_selected(chosen, self._clock.wall())
        self._finish_take(expired)
        return arrivals

    def _finish_take(self, expired: Sequence[Arrival]) -> None:
        if expired:
            settle_all(expired, EXPIRE)
            self.losses.report("expired", expired)
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()

    def put_back(self, arrivals: Sequence[Arrival]) -> None:
        """What was taken and not used, at the head, order kept."""
        with self._lock:
            self.buffer.put_back(arrivals)
        self._on_arrival()

    def redeliver_taken(self, arrival: Arrival) -> None:
        """One that was taken and handed over is to come again: the provider has it no more, so it waits at the head, as if it had
        arrived a second time, counted (IF-39). Any thread."""
        if arrival.delivery_count > 0:
            arrival.delivery_count += 1
        arrival.handed_over = False
        with self._lock:
            self.buffer.fetched += 1
            self.queue.appendleft(arrival)
        self._on_arrival()

    def drop_lost(self) -> bool:
        """One that a lock-free pop took could not be handed over, for its link is lost: True where it comes again, and counts as
        given back; False where no link will come."""
        if self._reconnects:
            with self._lock:
                self.buffer.released += 1
        return self._reconnects

    def drop_expired(self, arrival: Arrival) -> None:
        """One that a lock-free pop found expired: settled and counted, and named with others before the next wait."""
        with self._lock:
            self.buffer.expired += 1
        settle_all([arrival], EXPIRE)
        self.losses.add("expired", arrival)

    def handing_over(self, arrivals: Sequence[Arrival]) -> None:
        """The application is about to see these (IF-11)."""
        if self.records_hand_over:
            persistent = [arrival for arrival in arrivals if arrival.persistent and not arrival.settled]
            for receiver, group in group_by_receiver(persistent):
                try:
                    receiver.handing_over(group)
                except ConnectionLostError:  # they come again; whoever asked decides what to do with these copies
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
        """Settle these with one outcome, wherever they came from; settling twice does nothing. Any thread."""
        if not arrivals:
            return
        settle_all(arrivals, outcome)
        with self._lock:
            _, unseen = self.buffer.forget(arrivals)
            if outcome.verb is Verb.RELEASE:
                self.buffer.released += unseen
            else:
                self.buffer.delivered += unseen
        if len(self.queue) <= self.buffer.refill_mark:
            self.top_up()

    def release_counts(self, capabilities: Capabilities) -> bool:
        """Return whether the broker counts a release from this receiver as a delivery."""
        return not capabilities.release_without_count or (self._receiver is not None and self._receiver.release_counts)

    def release_buffered(self, predicate: Callable[[Arrival], bool] | None = None) -> int:
        """Give back every kept message that waits, or only those that `predicate` names, their counts unchanged (RA-14); taken ones
        stay. Returns how many."""
        excluded = set() if predicate is None else {id(arrival) for arrival in self.queue.copy() if not predicate(arrival)}
        with self._lock:
            kept = self.buffer.release(lambda arrival: not arrival.settled and id(arrival) not in excluded)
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

    # -- the end ----------------------------------------------------------------------------------------------------

    def close(self, deadline: float | None, *, discard_taken: bool = True, keep_receiver: bool = False) -> CloseReport:
        """Stop demand, drain (bounded by `deadline`), release what is kept, drop what is taken unless told not to, close the
        receiver unless told to keep it for what the session still has to settle (IF-27). Idempotent. A provider that does not
        answer in time does not keep it from ending; what happened is told as an event."""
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
        """Detach. Idempotent; errors of a dead link are told as an event, for there is nothing left to close."""
        receiver = self._receiver
        if receiver is not None:
            try:
                receiver.close(deadline)
            except JmsClientError as error:
                emit("intake", "close_failed", f"the receiver could not be closed: {error}", level=logging.WARNING)

    # -- figures ----------------------------------------------------------------------------------------------------

    @property
    def read_ahead_note(self) -> str:
        """See `Receiver.read_ahead_note`."""
        receiver = self._current_receiver or self._receiver
        return "" if receiver is None else receiver.read_ahead_note

    @property
    def buffered(self) -> int:
        """How many messages wait in the buffer, kept and taken."""
        return len(self.queue)

    @property
    def buffered_taken(self) -> int:
        """How many messages wait in the buffer that the provider does not have any more."""
        return sum(arrival.settled for arrival in self.queue.copy())

    @property
    def hold_limit(self) -> float | None:
        """The current receiver's `hold_limit`."""
        receiver = self._current_receiver
        return None if receiver is None else receiver.hold_limit

    @property
    def oldest_age(self) -> float:
        """Seconds that the message at the head has waited."""
        return self.buffer.oldest_age(self._clock.monotonic())

    @property
    def counters(self) -> BufferCounters:
        """The counters of RA-26 at this moment."""
        with self._lock:
            return self.buffer.counters()
