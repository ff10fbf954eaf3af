"""The hand-over of one consumer's messages, one at a time: to a receive that asks for one, or to a listener.

A message is looked at, recorded in `_pending`, popped, and only then given out (architecture "Threads, signals, finalizers"). An
exception from a signal handler may strike between any two bytecodes. CPython looks for signals after a call and at a jump back,
not between plain stores; so what belongs together is stored together, and a message whose hand-over was struck is found in
`_pending` and put back at the head by whoever looks next. It must not know sockets, histories or how a consumer is closed.
Rules RA-11, RA-17, RA-22, IF-1, IF-4, IF-11, IF-12, IF-17, IF-18, IF-39, IF-40.
"""

from __future__ import annotations

import logging
from _thread import get_ident
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from jmsclient.concurrency.waits import WaitSteps, later, waits
from jmsclient.destination import Destination
from jmsclient.errors import ConnectionLostError, IllegalStateError, RequestTimeoutError, in_words
from jmsclient.events import emit
from jmsclient.jms.receiving.ack_batcher import GatheredAcknowledges
from jmsclient.jms.receiving.acknowledgement import BY_APPLICATION
from jmsclient.jms.receiving.back_off import BackOff
from jmsclient.jms.receiving.failures import Failures
from jmsclient.jms.receiving.redelivery import Redelivery
from jmsclient.message import Message
from jmsclient.options import AcknowledgeMode
from jmsclient.prefetch.intake import Intake
from jmsclient.system.fork import end_child, forks
from jmsclient.transport.contract import ACCEPT, Arrival, Receiver

if TYPE_CHECKING:
    from jmsclient.jms.session import Session

ASK_TIME = 1.0
"""Seconds that a receive is kept beyond its time-out at most while the provider is asked, where there is a window."""
ON_ITS_WAY = 0.05
"""Seconds that a receive lasts at least where the provider cannot say that nothing is on its way (IF-18)."""
PASS_TIME = 0.1
"""Seconds beyond its time-out for which a receive still passes over expired messages, to find one that is not."""
MessageListener = Callable[[Message], object]


class HandOver:
    """What `MessageConsumer` is built on. The names with one underscore are shared by the two, and by nobody else."""

    def __init__(self, session: Session, destination: Destination, intake: Intake, receiver: Receiver) -> None:
        self.destination = destination
        """The queue or topic."""
        self.closed = False
        """Whether the consumer is closed."""
        self.intake = intake
        """Where its messages wait; for the session."""
        self.receiver = receiver
        """What its messages come from; for the session."""
        self._session = session
        self._buffer = intake.buffer
        self._queue = intake.queue
        self._clock = session.clock
        self._context = session.context
        self._client = session.acknowledge_mode in BY_APPLICATION
        self._acknowledge: Callable[[Message], Any] | None = session.acknowledge_message if self._client else None
        self._received = Message.received  # bound once, not once a message
        self._transacted = session.transacted
        self._committed = 0  # delivered when the open transaction began
        self._gathered: GatheredAcknowledges | None = None
        if session.acknowledge_mode is AcknowledgeMode.DUPS_OK:
            self._gathered = GatheredAcknowledges(self._buffer.window // 4, self._clock, session.background.at)
        self._pending: Arrival | None = None  # handed over, or about to be; None again only when the caller has it
        self._accepting = False  # the acknowledge of `_pending` is on its way, or may be
        self._heard: Arrival | None = None  # what the listener works on
        self.redelivery = Redelivery(session.held_back, session.background, session.clock)
        """What the client holds until its redelivery delay is over; in the background."""
        self.back_off = BackOff(session, intake, self.redelivery)
        self._failures = Failures()
        self._listener: MessageListener | None = None
        self._closing = False
        self._quiesced = False
        self._rest = False  # closing, and the dispatcher hands the taken ones over first (RA-18)

    # -- to a receive -----------------------------------------------------------------------------------------------

    def _message(self, arrival: Arrival) -> Message:
        return self._received(arrival.content, arrival.delivery_count, self._acknowledge, arrival)

    def _take(self, timeout: float | None) -> Arrival | None:
        """The next arrival, in `_pending`; waits for it. None: at the time-out, or closing. Looks at the clock only to wait, and
        where a message had expired: a provider whose clock is behind may go on sending such ones."""
        deadline: float | None = None
        waited = False
        while True:
            if self._pending is not None:
                self._put_back_pending()
            if self._closing:
                return None
            if self._queue and self._context.started:
                arrival = self._pop()
                if arrival is not None:
                    return arrival
                if deadline is not None and self._clock.monotonic() > deadline + PASS_TIME:
                    return None
            if not waited:
                deadline = self._clock.deadline(self._at_least(timeout))
                waited = True
            if not (self._queue and self._context.started) and not self._await(deadline):
                return None

    def _pop(self) -> Arrival | None:
        """Look, record, pop. None where nothing waits, or the next one had expired: look again. The only place where a message
        leaves the buffer one by one."""
        queue = self._queue
        while True:
            try:
                arrival = queue[0]
                self._pending = arrival
                popped = queue.popleft()
            except IndexError:  # nothing there, or a close took the last one between the look and the pop
                self._pending = None
                return None
            if popped is not arrival:
                self._pending = arrival = popped
            if arrival.expires_at is not None and arrival.expires_at <= self._clock.wall():
                self.intake.drop_expired(arrival)
                self._pending = None
                if len(queue) <= self._buffer.mark:
                    self.intake.asked()
                return None
            if arrival.persistent and self.intake.records_hand_over and not arrival.settled and not self._recorded(arrival):
                self._pending = None
                continue
            arrival.handed_over = True
            if len(queue) <= self._buffer.mark:
                self.intake.asked()
            return arrival

    def _recorded(self, arrival: Arrival) -> bool:
        """The provider knows that it is handed over (IF-11). False where its link is lost, so that it comes again on another."""
        try:
            arrival.receiver.handing_over((arrival,))
        except ConnectionLostError:
            if not self.intake.drop_lost():
                raise
            return False
        return True

    def _accepted(self, arrival: Arrival) -> Message:
        """In AUTO its acknowledge is handed over, in DUPS_OK soon; else the session remembers it. Ends the hand-over."""
        message = self._received(arrival.content, arrival.delivery_count, self._acknowledge, arrival)
        if self._client:
            self._session.unacknowledged.append(arrival)
        elif not arrival.settled:
            self._accepting = True
            if self._transacted:
                self._session.transport_session.enlist(arrival)
            if self._gathered is None:
                arrival.receiver.accept(arrival)
            else:
                self._accept(arrival)
        self._buffer.delivered += 1
        self._accepting = False
        self._pending = None
        return message

    def _accept(self, arrival: Arrival) -> None:
        if self._gathered is None or self.closed:
            arrival.receiver.accept(arrival)
        else:
            self._gathered.add(arrival)

    def _put_back_pending(self) -> None:
        """A hand-over was struck, or called off: the message goes back to the head (RA-22). Repeating it does no harm."""
        arrival = self._pending
        if arrival is not None:
            self._session.unacknowledged.undo(arrival)
            if self._accepting:  # whether the provider has it is not known, so it gets it (again), and this one counts as taken
                if self._transacted:
                    self._session.doomed = True  # the transaction may hold it, and nobody has seen it
                else:
                    arrival.receiver.settle((arrival,), ACCEPT)
                    arrival.settled = True
                self._accepting = False
            if not (self._queue and self._queue[0] is arrival):
                arrival.handed_over = False
                self._queue.appendleft(arrival)
            self._pending = None

    def _at_least(self, timeout: float | None) -> float | None:
        """A provider that can be drained is asked at the deadline; any other is given a moment."""
        return ON_ITS_WAY if timeout is not None and timeout < ON_ITS_WAY and self._session.capabilities.drain == "no" else timeout

    def _more_may_come(self) -> bool:
        """Whether it is worth waiting. Raises why nothing will come, unless the application itself has seen to that."""
        self._session.check_alive()
        if self.intake.ended:
            if self._closing:  # by us: a receive that waits meanwhile returns None (IF-27)
                return False
            raise self._ended_error()
        return not self._quiesced or bool(self._queue)

    def _ask(self) -> None:
        """Ask for the window, or for one message where there is none (IF-17)."""
        if not self._buffer.window:
            self.intake.want_one()
        elif not self._quiesced:
            self.intake.asked()

    def _await(self, deadline: float | None) -> bool:
        """Wait for a change: True to look again, False at the deadline, after a drain (IF-18) that leaves no demand (RA-13)."""
        session, intake = self._session, self.intake
        if not self._more_may_come():
            return False
        if session.owner:
            session.check_owner(get_ident())
        started = session.started
        try:
            if started and intake.unsure:
                session.background.shielded(self._end_demand)
            if started:
                self._ask()
            if started and self._queue:
                return True
            left = self._clock.left(deadline)
            if left is None or left > 0:
                self.flush_gathered()
                if intake.unsure:  # the demand: asked again soon
                    left = ASK_TIME if left is None else min(left, ASK_TIME)
                session.bell.wait(left)
                return True
            self.flush_gathered()
            if not started or self._closing:
                return False
            session.background.shielded(self._end_demand)
        except BaseException:
            session.background.note(self._leave)
            raise
        return bool(self._queue)

    def flush_gathered(self) -> None:
        """DUPS_OK: what was gathered goes to the provider now; before a wait and at close (IF-39). What is gone is named then, too.
        Any thread."""
        self.intake.name_gone()
        if self._gathered is not None:
            self._gathered.flush()

    @waits
    def _end_demand(self) -> WaitSteps[None]:
        """Nobody waits: take the demand back, having received what the provider has. Where there is a window, what it takes longer
        for comes into the buffer all the same, such as a large message that is arriving: then the receive is not kept
        waiting for it, and the next one, if it has to wait, makes sure of the demand."""
        if not self._buffer.window:
            yield from later(self._end_demand_surely)
            return
        try:
            yield from later(self.intake.end_demand, self._clock.deadline(min(self._session.request_timeout, ASK_TIME)))
        except RequestTimeoutError:
            pass  # the demand is unsure until it is asked again

    @waits
    def _end_demand_surely(self) -> WaitSteps[None]:
        """End the demand as `_end_demand` does, but raise where the provider does not answer."""
        yield from later(self.intake.end_demand, self._clock.deadline(self._session.request_timeout))

    def _leave(self) -> None:
        """An exception struck a wait: nobody waits any more, so what came for it goes to others (IF-4). Whoever waits by now asks
        again. In the background."""
        try:
            self._end_demand()
        finally:
            if not self._buffer.window:  # a window's messages stay for the next receive, in order
                self.intake.release_buffered()
            self._session.bell.ring()

    def undo_struck(self) -> None:
        """Put a hand-over that an exception struck back at the head; for the session, inside it."""
        if self._pending is not None:
            self._put_back_pending()

    @property
    def in_transaction(self) -> bool:
        """TRANSACTED: messages of it are in the open transaction."""
        return self._transacted and self._buffer.delivered != self._committed

    def transaction_ended(self) -> None:
        """A transaction has ended: the next one has no message of this consumer yet. Called by the session, inside it."""
        self._committed = self._buffer.delivered

    def drop_struck(self) -> None:
        """TRANSACTED: what went into the transaction unseen waits at the head; the provider gives it back with the rollback, which
        is the only way that such a transaction can end. For the session, inside it, and at the end of the consumer."""
        while self._transacted and self._queue and self._queue[0].settled:
            self._queue.popleft()
            self._buffer.released += 1

    def _closed_error(self) -> IllegalStateError:
        return self._session.dead_error() or IllegalStateError(f"the consumer of {self.destination.address} is closed")

    def _ended_error(self) -> Exception:
        error = self.intake.closed_error
        if error is not None:
            return error
        return ConnectionLostError(f"the broker closed the consumer of {self.destination.address}")

    # -- to a listener, on the session's dispatcher thread ----------------------------------------------------------

    @property
    def listening(self) -> bool:
        """Whether the dispatcher has something to do for this consumer."""
        return self._listener is not None and not self.closed and (not self._closing or self._rest)

    @property
    def lacking(self) -> bool:
        """Whether the consumer has no message, and none is on its way to it."""
        return not (self._queue or self._buffer.granted)

    def seek(self) -> bool:
        """Before the dispatcher waits: settle what is unsure, ask for one where there is no window. True: look again."""
        if self.back_off.pauses:
            self.flush_gathered()
            return False
        if self.intake.unsure:
            self._end_demand_surely()
        if not self._closing:
            self._ask()
        self.flush_gathered()
        return bool(self._queue)

    def dispatch(self) -> bool:
        """Hand one message to the listener; False where there was none. What it raises makes a counted attempt (IF-12)."""
        session, me = self._session, get_ident()
        session.calling = self  # type: ignore[assignment]  # every HandOver is a MessageConsumer
        try:
            if not session.started or not self.listening or self.back_off.pauses:
                return False
            if session.inside or session.owner != me:
                return True  # a call of the application came first, or the session is the application's again: look anew
            session.inside = me
            session.taking = True
            try:
                taken = self._take_to_listen()
            finally:
                session.taking = False
                session.inside = 0
            if taken is None:
                return False
            self._call(*taken)
            return True
        finally:
            session.calling = None
            self._after_call()

    def _take_to_listen(self) -> tuple[MessageListener, Message, Arrival] | None:
        """The next message, and whom to call with it. None where nothing waits, or nobody listens any more."""
        session = self._session
        if self._pending is not None:
            self._put_back_pending()
        arrival = self._pop()
        listener = self._listener
        if arrival is None or listener is None or not session.started:
            self._put_back_pending()
            return None
        message = self._message(arrival)
        if self._client:
            session.unacknowledged.append(arrival)
        elif self._transacted and not arrival.settled:
            session.transport_session.enlist(arrival)
            arrival.receiver.accept(arrival)  # before the call: a commit or rollback in it covers its message (JM 6.2.7)
        self._buffer.delivered += 1
        self._pending = None
        return listener, message, arrival

    def recovered(self, delay: float) -> list[Arrival]:
        """`recover`, in the background: the message that the application works on, which AUTO and DUPS_OK have not acknowledged
        yet. One that was taken comes again from the buffer, `delay` seconds later; any other is for the session to give back."""
        heard, self._heard = self._heard, None
        return [] if self._client else self._recovered(heard, delay)

    def _recovered(self, arrival: Arrival | None, delay: float) -> list[Arrival]:
        if arrival is None:
            return []
        if not arrival.settled:
            return [arrival]
        again = partial(self.intake.hand_over_again, arrival)
        if delay:
            self.redelivery.after(delay, (arrival,), again)
        else:
            again()
        return []

    @property
    def _was_recovered(self) -> bool:
        """The listener that runs, or has just returned, called `recover`: its message comes again."""
        return self._heard is None

    def _call(self, listener: MessageListener, message: Message, arrival: Arrival) -> None:
        self._heard = arrival
        before = forks.number  # as `contained`, without a call
        try:
            listener(message)
            if forks.number != before:
                end_child()
        except BaseException as error:  # noqa: BLE001  a thread of ours: nobody above could do more
            if forks.number != before:
                end_child(error)
            self._failed(arrival, error)
        else:
            if self._failures.lasting:
                self._failures.lasting.clear()
            if self._client or self._transacted or self._was_recovered:
                return
            if self._gathered is not None and not arrival.settled:
                self._accept(arrival)
            else:
                self.intake.settle((arrival,), ACCEPT)
        finally:
            self._heard = None

    def _failed(self, arrival: Arrival, error: BaseException) -> None:
        """The listener raised: the message is to be tried again, where anybody has it still."""
        failure = self._failures.note(arrival, error)
        if self._transacted:
            fate = "is still part of the transaction"  # JM 8.7: the application commits or rolls back
        elif self._was_recovered:
            fate = "will be redelivered because the listener called recover()"
        elif arrival.settled:
            fate = "was already acknowledged" if self._client else "is lost because it was acknowledged on arrival"
            if not (failure.news or self._client):  # the event below names one only where it is news
                self.intake.note_gone("failed", arrival)
        else:
            fate = "will be redelivered" + (f" in {failure.wait:g} s" if failure.wait else "")
            self._session.unacknowledged.forget((arrival,))
            self.back_off.give_back(arrival, failure.wait)
        emit(
            "consumer",
            "listener_failed",
            f"the listener of {self.destination.address} raised {type(error).__name__}: {in_words(error)}; the message {fate}",
            level=logging.ERROR if failure.news else logging.DEBUG,
            traceback_of=error if failure.traced else None,
            exception=error if failure.news else None,
            destination=self.destination.address,
            message_id=arrival.content.message_id,
        )

    def _after_call(self) -> None:
        """The dispatcher is done with a call; for the consumer, that may have been closed by it."""
