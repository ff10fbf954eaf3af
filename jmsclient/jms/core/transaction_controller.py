"""Commits and rolls back a TRANSACTED session.

Each message is accepted into the transaction before it is delivered. A commit or rollback inside a listener therefore covers the
current message. Rules IF-14, IF-28, IF-40.
"""

from __future__ import annotations

from functools import partial

from jmsclient.concurrency.waits import WaitSteps, as_steps, run_uninterrupted, waits
from jmsclient.errors import (
    ConnectionLostError,
    IllegalStateError,
    RequestTimeoutError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.jms.core.session_consumers import SessionConsumers
from jmsclient.jms.core.session_resources import OpenTransaction, SessionResources


class TransactionController:
    """Commits and rolls back a session's transactions.

    The `…_in_steps` methods are for an event loop, and do not acquire the session's `SessionGuard`.
    """

    def __init__(self, session: SessionResources, consumers: SessionConsumers) -> None:
        self._session = session
        self._guard = session.guard
        self._consumers = consumers

    def commit(self) -> None:
        """Commit on the calling thread. Raises as `Session.commit` does."""
        session = self._session
        self._check_commit()
        self._guard.run(self._commit)
        if session.lingering:
            session.background.call(session.close_lingering)

    def commit_in_steps(self) -> WaitSteps[None]:
        """Commit as a generator of wait steps, so that an event loop can run the commit without blocking."""
        self._check_commit()
        self._guard.check_open()
        yield from as_steps(self._commit)
        yield from self._close_lingering()

    def rollback(self) -> None:
        """Roll back on the calling thread. Raises as `Session.rollback` does."""
        if self._needs_rollback():
            self._guard.run(lambda: self._session.background.call(self._rollback))

    def rollback_in_steps(self) -> WaitSteps[None]:
        """Roll back as a generator of wait steps, so that an event loop can run the rollback without blocking."""
        if self._needs_rollback():
            self._guard.check_open()
            yield from as_steps(self._rollback)

    def force_rollback(self) -> None:
        """Roll back without acquiring the session's `SessionGuard`. The caller must ensure that no other thread is using the
        session.
        """
        if not self._connection_lost():
            self._guard.check_open()
            self._session.background.call(self._rollback)

    def _check_commit(self) -> None:
        self._check_transacted("commit", "")
        if self._connection_lost():
            raise TransactionRolledBackError("the connection was lost before the commit") from self._session.context.failure

    @waits
    def _commit(self) -> WaitSteps[None]:
        session = self._session
        background = session.background
        for consumer in self._consumers:
            consumer.feed.restore_pending()
        if session.rollback_only:
            yield from run_uninterrupted(background.call, as_steps(self._rollback))
            raise TransactionRolledBackError(
                "an exception interrupted a receive or a listener, so this transaction may hold an unprocessed message; "
                "all its messages will be redelivered"
            )
        try:
            if background.on_main_thread():
                yield from run_uninterrupted(background.call, self._send_commit())
            else:
                yield from as_steps(session.transport_session.commit, session.request_deadline())
            session.open_transaction.is_committed = True
        except (TransactionRolledBackError, ConnectionLostError) as error:
            yield from run_uninterrupted(background.call, self._after_broker_rollback())
            if isinstance(error, TransactionRolledBackError):
                raise
            raise TransactionRolledBackError(f"the connection was lost before the commit: {error}") from error
        except RequestTimeoutError as error:
            raise TransactionInDoubtError(f"the broker did not answer the commit in time: {error}") from error
        finally:
            self._transaction_ended()

    def _send_commit(self) -> WaitSteps[None]:
        """Send the commit to the broker. This is a generator, so its deadline starts only when the background executor runs it."""
        yield from as_steps(self._session.transport_session.commit, self._session.request_deadline())

    def _needs_rollback(self) -> bool:
        self._check_transacted("rollback", "; use recover()")
        if self._connection_lost():
            self._session.rollback_only = False
            return False
        return True

    @waits
    def _rollback(self) -> WaitSteps[None]:
        session = self._session
        consumers = self._consumers
        with consumers.demand_suspended():
            yield from consumers.cancel_demand()
            # Release the buffered messages first, because a broker's rollback may take back every message of the session.
            consumers.release_buffered()
            # Check the capability again, because a failover may have changed the broker.
            can_delay = session.context.capabilities.delayed_release
            delay = session.redelivery_delay if can_delay else 0.0
            yield from as_steps(session.transport_session.rollback, redelivery_delay=delay, deadline=session.request_deadline())
            session.rollback_only = False
            self._transaction_ended()
        yield from self._close_lingering()

    def _after_broker_rollback(self) -> WaitSteps[None]:
        """Release the buffered messages, so that they are delivered after the messages that the broker rolled back."""
        with self._consumers.demand_suspended():
            yield from self._consumers.cancel_demand()
            self._consumers.release_buffered()
            self._session.rollback_only = False

    def _transaction_ended(self) -> None:
        self._session.open_transaction = OpenTransaction()
        for consumer in self._consumers:
            consumer.feed.transaction_ended()

    def _close_lingering(self) -> WaitSteps[None]:
        if self._session.lingering:
            yield partial(self._session.background.call, self._session.close_lingering)

    def _connection_lost(self) -> bool:
        """Return whether the connection has failed permanently.

        A connection inherited through a fork does not count as lost, because every call on it must raise IllegalStateError.
        """
        guard = self._guard
        return guard.failed and not guard.closed and guard.fork_error() is None

    def _check_transacted(self, action: str, advice: str) -> None:
        if not self._session.transacted:
            raise IllegalStateError(f"{action}: this session is {self._session.acknowledge_mode.name}, not TRANSACTED{advice}")
