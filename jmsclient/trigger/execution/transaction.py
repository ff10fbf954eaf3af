"""The transactions around a handler call: the broker's and the history's.

`HandlerTransaction` commits a transacted handler's sends with the acknowledgement of its message, or rolls back if it raises.
The lane owns the session and lends it to the handler. `recording` commits a handler's database changes with the history's
`completed` entry, on the handler's thread.

Rules: TR-36, TR-37, TR-62.
"""

from __future__ import annotations

import logging
from _thread import get_ident
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from jmsclient.aio import Session as AsyncSession
from jmsclient.clock import Clock, SystemBell
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import (
    ConnectionLostError,
    HistoryUnavailableError,
    IllegalStateError,
    JmsClientError,
    LeaseLostError,
    RequestTimeoutError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.events import emit
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.entries import Complete
from jmsclient.jms.core.connection_core import ConnectionCore
from jmsclient.jms.core.guard import PER_CALL, Timeout
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.jms.sending.send_errors import is_outage
from jmsclient.jms.session import Session
from jmsclient.options import AcknowledgeMode
from jmsclient.transport.contract import ACCEPT, Transport
from jmsclient.trigger.delivery import Delivery
from jmsclient.trigger.state.call_record import COMMITTED, COMMITTING, RECORDED, CallPhase
from jmsclient.trigger.state.work_item import WorkItem

CLOSED_BEFORE = "the trigger was disabled or stopped before the commit"
BY_TRIGGER = "the trigger does this after the handler returns; raise an exception to roll the transaction back"
NOT_LENT = (
    "this session is valid only until the handler returns and, for a plain function, only on its thread; "
    "elsewhere, send with a producer of your own connection"
)
NOBODY = -1
"""No thread."""
LOOK_INTERVAL = 0.001

T = TypeVar("T")
_RUN: ContextVar[object] = ContextVar("run")
"""Which run of a handler a task belongs to: what that began inherits it, and keeps it when it is over."""


class UnrecordedError(JmsClientError):
    """The handler ended, and its transaction did not commit, or it is not known whether it did: the entry tells. `lease_lost`: it
    was rolled back, because another owner has the message."""

    def __init__(self, text: str, *, lease_lost: bool = False) -> None:
        super().__init__(text)
        self.lease_lost = lease_lost


@contextmanager
def recording(history: DocumentHistory, work: WorkItem, delivery: Delivery, completion: Complete | None) -> Iterator[None]:
    """Have the handler run inside this. `completion` None: there is no claim, and only the effects commit. What the handler
    raises passes; raises UnrecordedError for what the history raises."""
    call = work.call
    own: BaseException | None = None
    try:
        with history.transaction(completion) as transaction:
            delivery.transaction = transaction
            try:
                yield
            except BaseException as error:
                own = error
                raise
            call.advance(COMMITTING)
            if completion is not None:
                completion.outgoing = work.outgoing
    except BaseException as error:
        if error is own:
            raise
        failure = _unrecorded(error)
        call.fail(failure, CallPhase.TRANSACTION)
        raise failure  # noqa: B904  it has its cause
    call.advance(COMMITTED if completion is None else RECORDED)


def _unrecorded(error: BaseException) -> BaseException:
    """Wrap an error of the history. Others, such as a deferred constraint's, are the result of the handler's own writes."""
    if not isinstance(error, LeaseLostError | HistoryUnavailableError):
        return error
    unrecorded = UnrecordedError(str(error), lease_lost=isinstance(error, LeaseLostError))
    unrecorded.__cause__ = error
    return unrecorded


class RolledBackError(IllegalStateError):
    """The handler or a refused send of its batch asks for a rollback, which is followed by a planned redelivery (TR-46)."""


class HandlerSession(Session):
    """What a handler is given by the annotation `Session`: it may send, receive and browse. `rollback()` has all of it undone
    and the message delivered again, New, when the handler has returned.

    All messages of a lane share one session, so each handler is lent it: between two handlers the session is nobody's, and a
    plain function has it for its own thread. A call that came to be inside before the session was taken back is waited for, and
    belongs to the transaction.
    """

    rolled_back = False
    _lent_to = NOBODY
    _dispatching = 0
    _run: object = None

    def __init__(self, connection: ConnectionCore) -> None:
        super().__init__(connection, AcknowledgeMode.TRANSACTED, redelivery_delay=0.0)
        self._asked_for: Counter[object] = Counter()  # producers of this run, by destination and settings
        self._left_open: WeakValueDictionary[object, ProducerCore] = WeakValueDictionary()  # the session holds the open ones

    def _open_producer(self, destination: str | Destination | None, **settings: Any) -> ProducerCore:
        """See `Session.create_producer`. A producer like this that an earlier handler left open is given out again: the session
        outlives all handlers, and would else gain a link to the provider with every message."""
        self.check_alive()
        self.check_owner(get_ident())
        alike = (None if destination is None else str(parse_destination(destination)), *settings.items())
        self._asked_for[alike] += 1
        key = (alike, self._asked_for[alike])  # no run gets one producer twice, for it may close either
        producer = self._left_open.get(key)
        if producer is None or producer.closed or producer.closing:
            producer = self._left_open[key] = super()._open_producer(destination, **settings)
        return producer

    @property
    def owner(self) -> int:
        """The only thread that it serves; 0: any."""
        if self._dispatching:
            return self._dispatching
        return self._lent_to if _RUN.get(self._run) is self._run else NOBODY

    @owner.setter
    def owner(self, dispatching: int) -> None:
        self._dispatching = dispatching

    def lend(self, thread: int) -> None:
        """Lend the session to the handler that is called next, on this thread and in this context; 0: to whatever threads that
        uses."""
        self._run = run = object()
        _RUN.set(run)
        self._asked_for.clear()
        self._lent_to = thread

    def take_back(self, deadline: float | None) -> None:
        """From now on every call raises; who is inside is waited for until `deadline`."""
        self._lent_to = NOBODY
        pause = SystemBell()
        while self.inside and self.clock.left(deadline) != 0.0:
            pause.wait(LOOK_INTERVAL)

    def run_inside(self, call: Callable[[], T]) -> T:
        """See `Session.run_inside`. The session may have been taken back between the look at the owner and the step inside, so
        the owner is looked at again."""

        def inside() -> T:
            self.check_owner(get_ident())
            return call()

        return super().run_inside(inside)

    def _owned_error(self) -> IllegalStateError:
        return super()._owned_error() if self._dispatching else IllegalStateError(NOT_LENT)

    def commit(self) -> None:
        """Raises IllegalStateError: the trigger commits."""
        raise IllegalStateError(f"commit: {BY_TRIGGER}")

    def rollback(self) -> None:
        """Ask for a rollback when the handler has returned: see the class."""
        self.run_inside(self._ask_for_rollback)

    def _ask_for_rollback(self) -> None:
        self.rolled_back = True

    def undo(self) -> None:
        """Roll back what the handler left, while it is nobody's; a stray thread that is about to be refused is not in the way."""
        if not self._lost():
            self.check_open()
            self.background.call(self._rollback)

    def close(self, timeout: Timeout = PER_CALL) -> None:
        """Raises IllegalStateError: the session is the trigger's."""
        raise IllegalStateError(f"close: {BY_TRIGGER}")


class HandlerTransaction:
    """A lane's transactions, one at a time. `commit` and `failed` are called where the handler ran, `settle_now` by the
    pipeline while no handler runs; never two at once."""

    session_type = HandlerSession

    def __init__(self, transport: Transport, name: str, clock: Clock, request_timeout: float) -> None:
        self._clock = clock
        self._timeout = request_timeout
        self._connection = ConnectionCore.borrow(transport, name, clock, request_timeout)
        try:
            self.session = self.session_type(self._connection)
        except BaseException:
            self._connection.background.stop()
            raise
        self.transport_session = self.session.transport_session
        self._ended = False  # by a commit that failed
        self._closed = False

    def lend(self, *, to_one_thread: bool) -> Session | AsyncSession:
        """The session, for the handler that is called next; by its thread, and only on that if so asked."""
        self.session.lend(get_ident() if to_one_thread else 0)
        return self.session

    def returned(self) -> None:
        """An `async def` handler has returned or raised; called on its loop, before any other task has a turn."""

    def wait_for_sends(self) -> None:
        """Wait for the sends that the handler left under way, which only a handler with an `aio.Session` can do."""

    def take_back(self) -> None:
        """The handler has ended, or is not called after all."""
        self.session.take_back(self._clock.deadline(self._timeout))

    def waits(self) -> bool:
        """Return whether a running call is inside its session, and not in the handler's own code."""
        return bool(self.session.inside)

    def is_disconnected(self) -> bool:
        """Return whether the broker is unavailable, so that the open transaction can never commit."""
        try:
            self._connection.transport.ready(self._clock.monotonic())
        except JmsClientError:
            return True
        return False

    def has_failed(self, error: BaseException) -> bool:
        """Return whether an error that the handler raised may be that of its session, which has lost the transaction."""
        return self._closed or is_outage(error) or isinstance(error, TransactionRolledBackError | TransactionInDoubtError)

    def as_rollback(self, error: BaseException) -> BaseException:
        """Turn a handler's error that the present outage explains into a rollback, because its message has not failed."""
        if not (is_outage(error) and self.is_disconnected()):
            return error
        rolled_back = TransactionRolledBackError(str(error))
        rolled_back.__cause__ = error
        return rolled_back

    def commit(self, works: Sequence[WorkItem]) -> None:
        """Accept these, and commit all that was sent. Raises RolledBackError where the handler asked for that (nothing is accepted
        then), TransactionRolledBackError where the provider did it (it has the messages back), TransactionInDoubtError."""
        self.take_back()
        if self.session.rolled_back:
            raise RolledBackError("the handler rolled its transaction back")
        try:
            self._accept_and_commit(works)
        except IllegalStateError as error:
            if self._closed:
                raise TransactionRolledBackError(f"{CLOSED_BEFORE}: {error}") from error
            raise

    def _accept_and_commit(self, works: Sequence[WorkItem]) -> None:
        for work in works:
            if work.parked is None:  # a parked copy is the history's
                self.transport_session.enlist(work.arrival)
                work.arrival.receiver.settle((work.arrival,), ACCEPT)
        self._ended = True
        self._commit()
        self._ended = False

    def settle_now(self) -> None:
        """Commit what was accepted without a handler: Duplicates, parked and dead-lettered messages. Where that fails they come
        again, and are what they were."""
        try:
            self._commit()
        except (TransactionRolledBackError, TransactionInDoubtError) as error:
            emit("trigger", "settlement_undone", f"{error}: acknowledged messages may be redelivered", level=logging.WARNING)

    def _commit(self) -> None:
        try:
            self.transport_session.commit(self._clock.deadline(self._timeout))
        except ConnectionLostError as error:
            raise TransactionRolledBackError(f"the connection was lost before the commit: {error}") from error
        except RequestTimeoutError as error:
            raise TransactionInDoubtError(f"the broker did not confirm the commit in time: {error}") from error

    def failed(self, error: BaseException) -> None:
        """The handler raised, or its commit did: undo what it sent and received, unless the provider has or nobody knows. The
        message itself is not in the transaction then."""
        self.take_back()
        self.session.rolled_back = False
        ended, self._ended = self._ended, False
        if self._closed:
            return  # its close has undone it
        if ended and isinstance(error, TransactionRolledBackError | TransactionInDoubtError):
            return  # one of a send says only that the link was lost
        try:
            self.session.undo()
        except JmsClientError as failure:  # the link is gone, and with it the transaction
            emit("trigger", "rollback_failed", f"the transaction could not be rolled back: {failure}", level=logging.WARNING)

    def abandon(self, error: BaseException) -> None:
        """Roll back while a timed-out handler still runs. Closing the consumers ends a `receive` that it may be blocked in."""
        self.session.take_back(self._clock.monotonic())
        for consumer in self.session.consumers:
            with suppress(JmsClientError):  # the rollback reports a lost connection
                consumer.close(timeout=self._timeout)
        self.failed(error)

    def close(self) -> None:
        """Close the session: what is open is rolled back, what is unsettled goes back. Idempotent. Raises CloseTimeout where
        the provider does not answer; the session is then closed in the background."""
        self._closed = True
        try:
            Session.close(self.session, 5.0)
            self._connection.close()
        except JmsClientError:
            self._connection.background.stop()
            raise
