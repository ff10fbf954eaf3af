"""`MessageConsumer`: receive, iterate, listen and close. `hand_over.py` takes the messages from the buffer.

In AUTO mode, a `for` loop acknowledges a message when it requests the next one or the consumer closes. The loop holds only the
current message. All others stay in the buffer, where a close and the statistics find them and an exception from a signal handler
cannot strand them.

Rules RA-16 to RA-19, RA-22 to RA-25, IF-1, IF-5, IF-9, IF-27, IF-36, IF-39, IF-40.
"""

from __future__ import annotations

import logging
from _thread import get_ident
from collections.abc import Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Literal, TypeVar

from jmsclient.clock import SystemBell, checked_timeout, earlier
from jmsclient.destination import Destination, ReadAheadClosePolicy
from jmsclient.errors import CloseTimeout, IllegalStateError, JmsClientError, MessageFormatError
from jmsclient.events import emit
from jmsclient.jms.core.guard import PER_CALL, CloseLimit, Timeout
from jmsclient.jms.read_ahead import ReadAhead, ReadAheadDecision
from jmsclient.jms.receiving.hand_over import HandOver, MessageListener
from jmsclient.message import Message
from jmsclient.prefetch.intake import CloseReport, Intake
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival, Receiver

if TYPE_CHECKING:
    from jmsclient.jms.session import Session


B = TypeVar("B", str, bytes, dict, list)  # type: ignore[type-arg]  # the four body types as `isinstance` takes them
LOOK_INTERVAL = 0.002
"""Seconds between two looks of a close that waits for a running call to leave."""


class MessageConsumer(HandOver):
    """Receives messages by `receive`, a `for` loop or a listener. Get one from `Session.create_consumer`.

    Use it from one thread at a time. Any thread may use `close`, `listener` and `read_ahead`.
    """

    _active = False  # a receive is inside
    _in_hand: Arrival | None = None  # AUTO: what the running `for` loop works on

    def __init__(
        self,
        session: Session,
        destination: Destination,
        selector: str | None,
        intake: Intake,
        receiver: Receiver,
        decision: ReadAheadDecision,
        *,
        close_in_listener: Literal["deliver", "raise"] = "deliver",
    ) -> None:
        super().__init__(session, destination, intake, receiver)
        self.selector = selector
        """The consumer's selector, or None."""
        self.read_ahead = ReadAhead(decision, intake)
        """The read ahead state and buffer counters. Its `explain()` says why read ahead is on or off."""
        self._close_in_listener = close_in_listener
        self._end_after_call = False  # closed by its own listener (RA-24)
        self._before: tuple[int, int, int] | None = None  # delivered, released, discarded when close began

    def __del__(self) -> None:
        """Forgotten by the application (RA-25): a note, by which it is taken up in the background and closed. It takes no lock."""
        if not self.closed and not self._session.closed:
            self._session.background.note(self._close_forgotten)

    def _close_forgotten(self) -> None:
        # Nobody said whether the loop ended well or an exception left it: what it had in hand comes again, and its count says so.
        self.retry_in_hand()
        self._closing = True
        self._begin(True, None)
        self._end()

    # -- receiving --------------------------------------------------------------------------------------------------

    def receive(self, timeout: float | None = None) -> Message | None:
        """Receive the next message. In AUTO mode, this also acknowledges it.

        Args:
            timeout: Seconds to wait; None waits forever. 0 polls the broker once.

        Returns:
            The message, or None if the timeout expires or the consumer is closed during the wait.

        Raises:
            ValueError: The timeout is negative or NaN.
            IllegalStateError: The consumer is closed or has a listener, or another thread is using the session.
            ConnectionLostError: The connection is lost.
            RequestTimeoutError: With `prefetch=0`, the broker did not finish the poll in time. Receive again.
        """
        timeout = checked_timeout(timeout)
        session = self._session
        me = get_ident()
        if self.closed or self._closing:
            raise self._closed_error()
        if session.inside:
            raise session.busy_error()
        session.inside = me
        self._active = True
        try:
            if session.owner:
                session.check_owner(me)
            ready = self._pending is None and not self._closing and self._context.started  # as `_take`, without a call
            arrival = (self._pop() if ready else None) or self._take(timeout)
            return None if arrival is None else self._accepted(arrival)
        finally:
            self._active = False
            session.inside = 0

    def receive_no_wait(self) -> Message | None:
        """Poll the broker once, like `receive(0)`.

        Returns:
            The next message, or None.

        Raises:
            JmsClientError: As for `receive`.
        """
        return self.receive(0.0)

    def receive_body(self, type: type[B], timeout: float | None = None) -> B | None:  # noqa: A002  JMS calls it so
        """Receive the next message and convert its body, as `Message.get_body` does.

        Args:
            type: str, bytes, dict or list.
            timeout: Seconds to wait; None waits forever. 0 polls the broker once.

        Returns:
            The body, or None if no message arrived.

        Raises:
            MessageFormatError: The body has another type. The message stays first in line, unacknowledged.
            JmsClientError: As for `receive`.
        """
        timeout = checked_timeout(timeout)
        session = self._session
        me = get_ident()
        if self.closed or self._closing:
            raise self._closed_error()
        if session.inside:
            raise session.busy_error()
        session.inside = me
        self._active = True
        try:
            if session.owner:
                session.check_owner(me)
            arrival = self._take(timeout)
            if arrival is None:
                return None
            try:
                body = self._message(arrival).get_body(type)
            except MessageFormatError as error:
                self._put_back_pending()
                raise MessageFormatError(f"{error}; read it with receive()") from error
            self._accepted(arrival)
            return body
        finally:
            self._active = False
            session.inside = 0

    def quiesce(self) -> int:
        """Stop fetching. `receive` then returns the buffered messages, and after them None without waiting.

        Returns:
            The number of buffered messages.

        Raises:
            IllegalStateError: The consumer is closed.
        """
        if self.closed or self._closing:
            raise self._closed_error()
        self._quiesced = True
        self._session.background.call(self._stop_fetching)
        self._session.bell.ring()
        return self.intake.buffered

    def _stop_fetching(self) -> None:
        self.intake.stop()
        self._end_demand_surely()

    # -- iterating ----------------------------------------------------------------------------------------------------

    def __iter__(self) -> Iterator[Message]:
        """Every message, until the consumer is closed. In AUTO each is acknowledged when the next is asked for, or at close."""
        session, context, intake, queue, received = self._session, self._context, self.intake, self._queue, self._received
        auto = not (self._client or self._transacted or self._gathered is not None)
        while True:
            message: Message | None = None
            me = get_ident()
            # Hot path: what `_next` and `_pop` do where the next one is here already and nothing is special, without their calls.
            if (
                auto
                and queue
                and context.started
                and self._pending is None
                and not (session.inside or session.owner or self._closing or self.closed)
            ):
                session.inside = me
                self._active = True
                try:
                    done = self._in_hand
                    if done is not None:
                        if not done.settled:
                            done.receiver.accept(done)
                        self._in_hand = None
                    arrival = queue[0] if queue else None
                    if arrival is not None and arrival.expires_at is None:
                        self._pending = arrival
                        queue.popleft()  # this very one: no call came between, so no other thread and no signal handler
                        if arrival.persistent and intake.records_hand_over and not (arrival.settled or self._recorded(arrival)):
                            self._pending = None  # its link is lost: it comes again on another
                        else:
                            arrival.handed_over = True
                            if len(queue) <= self._buffer.mark:
                                intake.asked()
                            message = received(arrival.content, arrival.delivery_count, None, arrival)
                            self._buffer.delivered += 1
                            self._in_hand = arrival
                            self._pending = None
                finally:
                    self._active = False
                    session.inside = 0
            if message is None:
                message = self._next()
                if message is None:
                    return
            yield message

    def __next__(self) -> Message:
        message = self._next()
        if message is None:
            raise StopIteration
        return message

    def _next(self) -> Message | None:
        """The next message; waits for it. None where the consumer is closed."""
        session = self._session
        me = get_ident()
        if self.closed or self._closing:
            return None
        if session.inside:
            raise session.busy_error()
        session.inside = me
        self._active = True
        try:
            if session.owner:
                session.check_owner(me)
            done = self._in_hand
            if done is not None:
                if not done.settled:
                    self._accept(done)
                self._in_hand = None
            arrival = self._take(None)
            if arrival is None:
                return None
            if self._transacted:
                return self._accepted(arrival)
            message = self._message(arrival)
            if self._client:
                session.unacknowledged.append(arrival)
            in_hand = None if self._client else arrival
            self._buffer.delivered += 1
            self._in_hand = in_hand
            self._pending = None
            return message
        finally:
            self._active = False
            session.inside = 0

    def recovered(self, delay: float) -> list[Arrival]:
        done, self._in_hand = self._in_hand, None
        return [*self._recovered(done, delay), *super().recovered(delay)]

    def retry_in_hand(self) -> None:
        """An exception leaves the `with` block: what the loop had in hand is to be tried again (IF-39)."""
        done = self._in_hand
        if done is not None:
            self.intake.settle((done,), RETRY)
            self._in_hand = None

    # -- listening, on the session's dispatcher thread --------------------------------------------------------------

    @property
    def listener(self) -> MessageListener | None:
        """The function called with each message on the session's dispatcher thread, or None.

        Any thread may set it. While it is set and the connection is started, only the dispatcher thread may use the session.
        """
        return self._listener

    @listener.setter
    def listener(self, listener: MessageListener | None) -> None:
        if self.closed or self._closing:
            raise self._closed_error()
        if listener is not None and not callable(listener):
            raise TypeError(f"listener={listener!r}: expected a callable that takes a message, or None")
        ended = listener is None and self._listener is not None
        self._listener = listener
        self._session.adapt()
        if ended:
            self._session.background.note(self.not_asked)

    # -- closing ----------------------------------------------------------------------------------------------------

    def close(self, *, immediate: bool = False, timeout: Timeout = PER_CALL) -> CloseReport:
        """Stop fetching and release the kept messages to the broker. Idempotent.

        Taken messages, which read ahead has already acknowledged, go to the listener first if the close policy is DELIVER_ALL.
        Otherwise, or without a listener, they are discarded and logged.

        Any thread may call this. In the consumer's own listener, or a signal handler that interrupted the session, it only
        schedules the close.

        Args:
            immediate: Do not wait for the listener.
            timeout: Seconds for the whole call; None waits forever. By default, each running listener call gets 30 seconds.

        Returns:
            The numbers of buffered messages that were delivered, released and discarded.

        Raises:
            CloseTimeout: The timeout expired. Nothing is lost; call `close` again.
            IllegalStateError: Its own listener made the call, and `ConsumerOptions.close_in_listener` is "raise".
        """
        limit = CloseLimit(self._clock, timeout)
        if self.closed:
            return CloseReport()
        session = self._session
        me = get_ident()
        interrupted = session.inside == me  # a signal handler on top of a call into this session: waiting would wait for itself
        own = session.is_dispatcher(me)
        if own and session.calling is self and not immediate:
            self._check_close_in_listener()
        self._closing = True
        session.bell.ring()
        if interrupted:
            session.background.note(lambda: session.in_thread(lambda: self.close(immediate=immediate, timeout=timeout)))
            return CloseReport()
        try:
            session.close_in_background(lambda: self._begin(immediate, limit.deadline), limit.deadline)
            if own and session.calling is not None:
                return self._close_inside()
            if not immediate:
                self._wait_for_calls(limit)
            session.close_in_background(self._end, limit.deadline)
        except CloseTimeout:
            raise
        except BaseException:
            if not self._rest:
                session.background.note(lambda: self._end_if_idle(immediate))
            raise
        return self._report()

    def _check_close_in_listener(self) -> None:
        policy = self.destination.read_ahead_close_policy
        if self._close_in_listener == "raise" and policy is ReadAheadClosePolicy.DELIVER_ALL:
            raise IllegalStateError(
                f"a listener cannot close its own consumer of {self.destination.address} while read-ahead messages "
                "await delivery; close it from another thread, or with immediate=True"
            )

    def _begin(self, immediate: bool, deadline: float | None) -> None:
        """Begin to close, in the background: end the demand, give kept messages back, and drop taken ones unless the listener is to
        have them."""
        if self.closed:
            return
        buffer = self._buffer
        if self._before is None:
            self._before = (buffer.delivered, buffer.released, buffer.discarded)
        policy = self.destination.read_ahead_close_policy
        self._rest = (
            self._listener is not None
            and policy is ReadAheadClosePolicy.DELIVER_ALL
            and not immediate
            and self._session.started  # stop() outranks DELIVER_ALL
        )
        self.intake.close(self._bounded(deadline), discard_taken=not (self._rest or self._transacted), keep_receiver=True)
        self.redelivery.end()  # after the demand, or it would come straight back
        self._session.adapt()  # a listener that was set while this began is to have the rest

    def _bounded(self, deadline: float | None) -> float | None:
        return earlier(deadline, self._session.request_deadline())

    def _close_inside(self) -> CloseReport:
        self._end_after_call = True
        report = self._report()
        left = self.intake.buffered if self._rest else 0
        if self._session.calling is not self:
            self._session.end_after_call(self)
        return CloseReport(report.delivered + left, report.released, report.discarded)

    def _wait_for_calls(self, limit: CloseLimit) -> None:
        """Wait until no call uses this consumer and its listener has what it is to have (RA-18)."""
        session = self._session
        pause = SystemBell()
        while True:
            running = session.calling is self
            if not running and self._rest and not (session.started and self._listener):
                self._rest = False  # stopped, or the listener ended while this began: nobody is to have them
            left = self.intake.buffered if self._rest and session.dispatching else 0
            busy = self._active
            if not running and not left and not busy:
                return
            if limit.is_over(session.delivered):
                what = "its listener is still running" if running else f"{left} messages are still to be delivered"
                what = "a receive is still in progress" if busy and not running and not left else what
                raise CloseTimeout(
                    f"closing the consumer of {self.destination.address}: {what}; nothing is lost, close it again",
                    left=left,
                    listener_running=running,
                )
            pause.wait(LOOK_INTERVAL)

    def _end_if_idle(self, immediate: bool) -> None:
        """A close was struck, perhaps before it began: its demand goes back too, for nobody may close it again."""
        if self._before is None:
            self._begin(immediate, self._bounded(None))
        if self._session.calling is not self and not self._active and not self._rest:
            self._end()

    def _end(self) -> None:
        """Settle what the loop had in hand, give back or drop what is left, detach; once. In the background or on the
        dispatcher."""
        if self.closed:
            return
        if self._pending is not None and self._session.calling is not self:
            self._put_back_pending()
        self._rest = False
        self.drop_struck()
        self.intake.release_buffered()
        self.intake.discard_taken()
        done = self._in_hand
        if done is not None:
            self.intake.settle((done,), ACCEPT)
            self._in_hand = None
        self.flush_gathered()
        self.closed = True
        self._session.consumer_closed(self)
        self._tell()

    def _report(self) -> CloseReport:
        buffer = self._buffer
        delivered, released, discarded = self._before or (buffer.delivered, buffer.released, buffer.discarded)
        return CloseReport(buffer.delivered - delivered, buffer.released - released, buffer.discarded - discarded)

    def _tell(self) -> None:
        report = self._report()
        if report != CloseReport():
            emit(
                "consumer",
                "closed",
                f"closed the consumer of {self.destination.address}: {report.delivered} delivered, {report.released} released, "
                f"{report.discarded} discarded",
                level=logging.WARNING if report.discarded else logging.INFO,
                destination=self.destination.address,
                delivered=report.delivered,
                released=report.released,
                discarded=report.discarded,
            )

    def _after_call(self) -> None:
        if self._end_after_call and not (self._rest and self._queue):
            self._end()
        self._session.call_ended()

    def end_if_emptied(self) -> None:
        """Closed by another consumer's listener: end now, unless the listener is to have the rest first."""
        self._end_after_call = True
        if not (self._rest and self._queue):
            self._end()

    def note_closing(self) -> None:
        """A signal handler closes the session: a receive that waits returns None."""
        self._closing = True
        self._session.bell.ring()

    @property
    def waiting(self) -> bool:
        """Whoever takes its messages is free for the next: a receive is inside, or its listener could be called."""
        session = self._session
        return session.started and (self._active or (self.listening and session.calling is None and not self.back_off.pauses))

    def not_asked(self) -> None:
        """In the background: its listener has ended, or the connection is stopped. Unless somebody waits for its messages by now,
        its demand goes back; what is in its buffer stays for whoever asks next (RA-13, IF-20)."""
        if self.closed or self.waiting:
            return
        try:
            self._end_demand()
        except JmsClientError as error:
            emit("consumer", "drain_failed", f"{self!r}: {error}", level=logging.WARNING)
        self._session.bell.ring()  # whoever began to wait meanwhile asks again

    @property
    def resting(self) -> bool:
        """Fetches nothing, any more or for now."""
        return self._quiesced or self.back_off.in_order

    def __enter__(self) -> MessageConsumer:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is not None:
            self.retry_in_hand()
        self.close()

    def __repr__(self) -> str:
        return f"<MessageConsumer {self.destination}{' closed' if self.closed else ''}>"
