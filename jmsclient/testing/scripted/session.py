"""The scripted backend's sessions. Calls that affect delivery run on the transport's thread."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import IllegalStateError, InvalidDestinationError, TransactionRolledBackError, UnsupportedFeatureError
from jmsclient.testing.scripted.links import ScriptedReceiver, ScriptedSender
from jmsclient.testing.scripted.state import ScriptedTransaction
from jmsclient.transport.contract import Receiver, ReceiverSpec, Sender, Sink, TransportSession

if TYPE_CHECKING:
    from jmsclient.testing.scripted.transport import ScriptedTransport


class ScriptedSession(TransportSession):
    """A scripted session. It keeps closed receivers, whose messages may stay unsettled until the session closes."""

    def __init__(self, transport: ScriptedTransport, transaction: ScriptedTransaction | None) -> None:
        self.transport = transport
        self.transaction = transaction
        self.receivers: list[ScriptedReceiver] = []
        self.open = True

    def _check(self) -> None:
        self.transport.check_alive()
        if not self.open:
            raise IllegalStateError("this transport session is closed")
        error = self.transport.state.refused_attach
        if error is not None:
            raise error

    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> Receiver:
        is_browser = spec.kind == "browse" and self.transport.capabilities.browse
        if (spec.kind != "queue" and not is_browser) or spec.selector is not None:
            raise UnsupportedFeatureError("the scripted backend supports only queues without selectors")
        if spec.default_outcome not in ("accepted", None):
            raise UnsupportedFeatureError(f"default_outcome={spec.default_outcome!r}: the scripted backend supports only accepted")
        with self.transport.state.lock:
            self._check()
            if self.transport.state.temporaries.get(spec.destination.address, self.transport) is not self.transport:
                raise InvalidDestinationError(f"{display_name(spec.destination)}: a temporary queue of another connection")
            receiver = ScriptedReceiver(self, spec, sink)
            self.receivers.append(receiver)
            self.transport.receivers.append(receiver)
        return receiver

    def open_sender(self, destination: Destination, deadline: float | None) -> Sender:
        if destination.scheme != "queue":
            raise UnsupportedFeatureError("the scripted backend supports only queues")
        with self.transport.state.lock:
            self._check()
        return ScriptedSender(self, destination.address)

    # -- transactions -------------------------------------------------------------------------------------------------

    def commit(self, deadline: float | None) -> None:
        refusal = self.transport.state.refused_commit
        applied = refusal is None or refusal[1]
        with self.transport.state.lock:
            self.transport.check_alive()
            if not self.open:
                raise TransactionRolledBackError("this transport session was closed before the commit")
            transaction = self._transaction()
            if self.transport.capabilities.commit_takes_delivered and any(receiver.unsettled for receiver in self.receivers):
                applied = False
                refusal = (TransactionRolledBackError("the commit would consume an unaccepted message"), False)
            if applied:
                transaction.commit(self.transport.state.queues)
            else:
                transaction.roll_back(self.transport.state.queues)
        self.transport.wake_all()
        if refusal is not None:
            raise refusal[0]

    def rollback(self, *, redelivery_delay: float, deadline: float | None) -> None:
        state = self.transport.state
        with state.lock:
            self.transport.check_alive()
            if redelivery_delay and not self.transport.capabilities.delayed_release:
                state.violations.append(f"a rollback with a delay of {redelivery_delay} s, though delayed_release is not declared")
            due = self.transport.clock.monotonic() + redelivery_delay if redelivery_delay else 0.0
            self._transaction().roll_back(state.queues, due=due)
        self.transport.wake_all()

    def _transaction(self) -> ScriptedTransaction:
        if self.transaction is None:
            raise IllegalStateError("this transport session is not transacted")
        return self.transaction

    # -- temporary queues ---------------------------------------------------------------------------------------------

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        if kind == "topic":
            raise UnsupportedFeatureError("the scripted backend supports only queues")
        with self.transport.state.lock:
            self._check()
            queue = Queue(f"scripted.temporary.{self.transport.state.next_number()}")
            self.transport.state.temporaries[queue.address] = self.transport
        return queue

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        state = self.transport.state
        with state.lock:
            self._check()
            if any(receiver.address == destination.address for receiver in self.transport.receivers):
                raise IllegalStateError(f"{display_name(destination)}: a consumer is open on it")
            state.temporaries.pop(destination.address, None)
            state.queues.drop(destination.address)

    # -- closing ------------------------------------------------------------------------------------------------------

    def close(self, deadline: float | None) -> None:
        self.transport.call(self.end, deadline)

    def end(self) -> None:
        """Close the receivers, requeue their messages and roll back the transaction. Runs on the transport's thread."""
        with self.transport.state.lock:
            if not self.open:
                return
            self.open = False
            if self in self.transport.sessions:
                self.transport.sessions.remove(self)
            for receiver in self.receivers:
                receiver.detach()
                receiver.requeue(counted=True)
            self._undo(counted=True)
        self.transport.wake_all()

    def lose(self, counted: bool) -> None:
        """Handle the loss of the connection. The caller holds the state's lock."""
        self.open = False
        for receiver in self.receivers:
            receiver.detach()
            receiver.requeue(counted=counted)
        self._undo(counted)

    def _undo(self, counted: bool) -> None:
        if self.transaction is not None:
            self.transaction.roll_back(self.transport.state.queues, counted=counted, counts_unseen=self.transport.counts_unseen)
