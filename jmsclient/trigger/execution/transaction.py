"""The transactions around a handler call: the broker's and the history's.

`HandlerTransaction` commits a transacted handler's sends with the acknowledgement of its message, or rolls back if it raises.
The lane owns the session and lends it to the handler. `history_transaction` commits a handler's database changes with the history's
`completed` entry, on the handler's thread.

Rules: TR-36, TR-37, TR-62.
"""

from __future__ import annotations

import logging
from _thread import get_ident
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from jmsclient.aio import Session as AsyncSession
from jmsclient.clock import Clock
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
from jmsclient.jms.sending.send_errors import is_outage
from jmsclient.jms.session import Session
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.transport.contract import ACCEPT, Transport
from jmsclient.trigger.delivery import Delivery
from jmsclient.trigger.execution.handler_session import HandlerSession, LaneSession
from jmsclient.trigger.state.call_record import COMMITTED, COMMITTING, RECORDED, CallPhase
from jmsclient.trigger.state.work_item import WorkItem

CLOSED_BEFORE_COMMIT = "the trigger was disabled or stopped before the commit"


class UnrecordedError(JmsClientError):
    """The handler ended, and its transaction did not commit, or it is not known whether it did: the entry tells. `lease_lost`: it
    was rolled back, because another owner has the message."""

    def __init__(self, text: str, *, lease_lost: bool = False) -> None:
        super().__init__(text)
        self.lease_lost = lease_lost


@contextmanager
def history_transaction(
    history: DocumentHistory, item: WorkItem, delivery: Delivery, completion: Complete | None
) -> Iterator[None]:
    """Have the handler run inside this. `completion` None: there is no claim, and only the effects commit. What the handler
    raises passes; raises UnrecordedError for what the history raises."""
    call = item.call
    handler_error: BaseException | None = None
    try:
        with history.transaction(completion) as transaction:
            delivery.transaction = transaction
            try:
                yield
            except BaseException as error:
                handler_error = error
                raise
            call.advance(COMMITTING)
            if completion is not None:
                completion.outgoing = item.outgoing
    except BaseException as error:
        if error is handler_error:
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


class HandlerTransaction:
    """A lane's transactions, one at a time. `commit` and `failed` are called where the handler ran, `commit_settlements` by the
    pipeline while no handler runs; never two at once."""

    def __init__(
        self, transport: Transport, name: str, clock: Clock, request_timeout: float, settings: DestinationSettings
    ) -> None:
        self._clock = clock
        self._timeout = request_timeout
        self._connection = ConnectionCore.borrow(transport, name, clock, request_timeout)
        self._connection.destination_settings = settings
        try:
            self.lane_session = LaneSession(self._connection)
        except BaseException:
            self._connection.background.stop()
            raise
        self.session = self.lane_session.core
        self.transport_session = self.session.transport_session
        self._handler_session = HandlerSession(self.lane_session, self._connection)
        self._commit_failed = False  # by a commit that failed
        self._closed = False

    def grant_access(self, *, current_thread_only: bool) -> Session | AsyncSession:
        """The session, for the handler that is called next; by its thread, and only on that if so asked."""
        self.lane_session.grant_access(get_ident() if current_thread_only else 0)
        return self._handler_session

    def on_handler_return(self) -> None:
        """An `async def` handler has returned or raised; called on its loop, before any other task has a turn."""

    def wait_for_sends(self) -> None:
        """Wait for the sends that the handler left under way, which only a handler with an `aio.Session` can do."""

    def revoke_access(self) -> None:
        """The handler has ended, or is not called after all."""
        self.lane_session.revoke_access(self._clock.deadline(self._timeout))

    def is_in_session_call(self) -> bool:
        """Return whether a running call is inside its session, and not in the handler's own code."""
        return bool(self.session.guard.active_thread)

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

    def commit(self, items: Sequence[WorkItem]) -> None:
        """Accept these, and commit all that was sent. Raises RolledBackError where the handler asked for that (nothing is accepted
        then), TransactionRolledBackError where the provider did it (it has the messages back), TransactionInDoubtError."""
        self.revoke_access()
        if self.lane_session.rollback_requested:
            raise RolledBackError("the handler rolled its transaction back")
        try:
            self._accept_and_commit(items)
        except IllegalStateError as error:
            if self._closed:
                raise TransactionRolledBackError(f"{CLOSED_BEFORE_COMMIT}: {error}") from error
            raise

    def _accept_and_commit(self, items: Sequence[WorkItem]) -> None:
        for item in items:
            if item.parked is None:  # a parked copy is the history's
                self.transport_session.enlist(item.arrival)
                item.arrival.receiver.settle((item.arrival,), ACCEPT)
        self._commit_failed = True
        self._commit()
        self._commit_failed = False

    def commit_settlements(self) -> None:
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
        self.revoke_access()
        self.lane_session.rollback_requested = False
        ended, self._commit_failed = self._commit_failed, False
        if self._closed:
            return  # its close has undone it
        if ended and isinstance(error, TransactionRolledBackError | TransactionInDoubtError):
            return  # one of a send says only that the link was lost
        try:
            self.session.transaction.force_rollback()
        except JmsClientError as failure:  # the link is gone, and with it the transaction
            emit("trigger", "rollback_failed", f"the transaction could not be rolled back: {failure}", level=logging.WARNING)

    def abandon(self, error: BaseException) -> None:
        """Roll back while a timed-out handler still runs. Closing the consumers ends a `receive` that it may be blocked in."""
        self.lane_session.revoke_access(self._clock.monotonic())
        for consumer in self.session.consumers:
            with suppress(JmsClientError):  # the rollback reports a lost connection
                consumer.close(timeout=self._timeout)
        self.failed(error)

    def close(self) -> None:
        """Close the session: what is open is rolled back, what is unsettled goes back. Idempotent. Raises CloseTimeout where
        the provider does not answer; the session is then closed in the background."""
        self._closed = True
        try:
            self.session.close(5.0)
            self._connection.close()
        except JmsClientError:
            self._connection.background.stop()
            raise
