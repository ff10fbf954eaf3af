"""Implements the transport contract's session: opens senders and receivers, and ends transactions. Thread-safe."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Literal

from jmsclient.concurrency.waits import WaitSteps, steps_of, waits
from jmsclient.destination import Destination
from jmsclient.errors import IllegalStateError, RequestTimeoutError, StoreError, TransactionInDoubtError, TransactionRolledBackError
from jmsclient.transport.contract import ReceiverSpec, Sink, TransportSession
from jmsclient_embedded.broker.executor import StepFuture
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.local.sender import EmbeddedSender
from jmsclient_embedded.queues.consumer import BrokerSession

if TYPE_CHECKING:
    from jmsclient_embedded.local.transport import EmbeddedTransport


class EmbeddedSession(TransportSession):
    """A session on a broker in this process. It is transacted if `broker_session` has a transaction."""

    def __init__(self, transport: EmbeddedTransport, broker_session: BrokerSession) -> None:
        self.transport = transport
        self.broker = transport.broker
        self.broker_session = broker_session
        self._closed = False

    @property
    def is_dead(self) -> bool:
        """Whether the session's connection was lost or was inherited through a fork, so that there is nothing to close."""
        return self.transport.lost or self.broker.disowned

    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> EmbeddedReceiver:
        self.check_open()
        return EmbeddedReceiver(self, spec, sink, deadline)

    def open_sender(self, destination: Destination, deadline: float | None) -> EmbeddedSender:
        self.check_open()
        return EmbeddedSender(self, destination)

    def check_open(self) -> None:
        """Raise ConnectionLostError if the connection was lost, or IllegalStateError if the session is closed."""
        self.transport.check_open()
        if self._closed:
            raise IllegalStateError("this session is closed")

    def flush(self, deadline: float | None) -> None:
        self.check_open()
        self.broker.flush(deadline)

    @steps_of(flush)
    def _flush_in_steps(self, deadline: float | None) -> WaitSteps[None]:
        self.check_open()
        yield from self.broker.flush_in_steps(deadline)

    # -- transactions -----------------------------------------------------------------------------------------------

    @waits
    def commit(self, deadline: float | None) -> WaitSteps[None]:
        self.check_open()
        transaction = self.broker_session.transaction
        if transaction is None:
            raise IllegalStateError("commit: this session is not transacted")

        def commit(future: StepFuture[None]) -> None:
            # The session may have closed after the check above and dropped its transaction's work. Committing the empty transaction
            # would then falsely report success.
            if self.broker_session.closing:
                future.fail(TransactionRolledBackError("the session was closed before the commit"))
            else:
                self.broker.transactions.commit(transaction, future)

        try:
            yield from self.broker.submit(commit).wait_in_steps(deadline, "a confirmation of the commit")
        except RequestTimeoutError as error:
            raise TransactionInDoubtError(f"the commit was started but not confirmed in time: {error}") from error

    @waits
    def rollback(self, *, redelivery_delay: float, deadline: float | None) -> WaitSteps[None]:
        self.check_open()
        transaction = self.broker_session.transaction
        if transaction is None:
            raise IllegalStateError("rollback: this session is not transacted")
        yield from self.broker.executor.call_in_steps(
            lambda: self.broker.transactions.rollback(transaction, redelivery_delay), deadline
        )
        # The rollback has taken effect. If the store fails, the journal still has the delivery counts, and an event reports the
        # failure.
        with contextlib.suppress(StoreError):
            yield from self.broker.flush_in_steps(deadline)

    # -- subscriptions and temporary destinations ---------------------------------------------------------------------

    def unsubscribe(self, name: str, deadline: float | None) -> None:
        self.check_open()
        client_id = self.transport.client_id
        self.broker.executor.call(lambda: self.broker.topics.unsubscribe(client_id, name), deadline)
        self.broker.flush(deadline)

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        self.check_open()
        return self.broker.executor.call(lambda: self.broker.catalogue.create_temporary(kind, self.transport), deadline)

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        self.check_open()
        catalogue = self.broker.catalogue

        self.broker.executor.call(lambda: catalogue.delete_temporary(destination, self.broker.discard_all), deadline)

    # -- closing ---------------------------------------------------------------------------------------------------------

    def close(self, deadline: float | None) -> None:
        if self.is_dead or self._closed:
            return

        def close(future: StepFuture[None]) -> None:
            self.broker.lifecycle.close_session(self.broker_session, future.set_result)

        self.broker.submit(close).wait(deadline, "closing a session")
        self._closed = True
        self.transport.forget(self)
        self.broker.flush(deadline)
