"""Implements the transport contract's connection for a broker in this process."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from jmsclient.destination import parse_destination
from jmsclient.errors import ConnectionLostError, IllegalStateError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer, Transport, TransportListener
from jmsclient.transport.endpoint import EMBEDDED_PRODUCT
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.local.administration import EmbeddedAdministration
from jmsclient_embedded.local.session import EmbeddedSession

PEER = Peer(product=EMBEDDED_PRODUCT, version="0.2")


class EmbeddedTransport(Transport):
    """A connection to a broker in this process.

    Args:
        broker: The broker. It is also available as an attribute, for tools and tests.
        release: Called with the broker when the connection ends.
        process: The id of the process that uses the connection.
    """

    in_process = True

    def __init__(
        self,
        broker: Broker,
        listener: TransportListener,
        release: Callable[[Broker, float | None], None],
        *,
        client_id: str | None = None,
        process: int | None = None,
    ) -> None:
        self.broker = broker
        self.client_id = client_id
        self._process = process
        self._release = release
        self.peer = PEER
        self.capabilities = Capabilities(
            take_on_arrival=True,
            records_hand_over=broker.store is not None,
            release_without_count=True,
            delayed_release=True,
            delivery_count="exact",
            count_after_loss="raised",
            reject="dead_letter",
            close_returns_unsettled="at_session_end",
            drain="yes",
            transactions=True,
            browse=True,
            selectors=True,
            delayed_delivery=True,
            administration=True,
            priorities=True,
            durable_subscriptions=True,
            shared_subscriptions=True,
            verifies_subscriptions=True,
            topics=True,
        )
        self._listener = listener
        self._sessions: dict[EmbeddedSession, None] = {}
        self._closed = False
        self._lost: ConnectionLostError | None = None
        if client_id is not None:
            broker.executor.call(lambda: _claim_client_id(broker, client_id))

    def open_session(self, *, transacted: bool, deadline: float | None) -> EmbeddedSession:
        self.check_open()
        lifecycle = self.broker.lifecycle
        broker_session = self.broker.executor.call(
            lambda: lifecycle.open_session(self.origin, transacted=transacted, process=self._process), deadline
        )
        session = EmbeddedSession(self, broker_session)
        self._sessions[session] = None
        return session

    def administration(self) -> EmbeddedAdministration:
        self.check_open()
        return EmbeddedAdministration(self.broker)

    @property
    def origin(self) -> object:
        """The value that identifies this connection's messages, for no-local consumers."""
        return self.client_id or self

    @property
    def lost(self) -> bool:
        """Whether the connection was lost."""
        return self._lost is not None

    def check_open(self) -> None:
        """Raise ConnectionLostError if the connection was lost, or IllegalStateError if it was closed."""
        if self._lost is not None:
            raise self._lost
        if self.broker.disowned:
            raise ConnectionLostError(
                "this connection was inherited through a fork and cannot be used; connect again in this process"
            )
        if self._closed:
            raise IllegalStateError("this transport is closed")

    def forget(self, session: EmbeddedSession) -> None:
        """Stop tracking a session that has closed."""
        self._sessions.pop(session, None)

    def close(self, deadline: float | None) -> None:
        if self._closed or self._lost is not None or self.broker.disowned:
            self._closed = True
            return
        with ExitStack() as stack:  # run every callback even if one raises, for example on a full disk
            stack.callback(self._release, self.broker, deadline)
            stack.callback(self._end, deadline)
            for session in self._sessions.copy():
                stack.callback(session.close, deadline)

    def _end(self, deadline: float | None) -> None:
        self.broker.executor.call(lambda: _clean_up(self.broker, self), deadline)
        self._closed = True

    def lose(self, error: Exception | None = None) -> None:
        """Abort the connection as if it had broken: requeue its messages and notify the listener (IF-10)."""
        if self._closed or self._lost is not None:
            return
        lost = self._lost = ConnectionLostError("the connection to the embedded broker was lost" if error is None else str(error))
        broker_sessions = [session.broker_session for session in self._sessions]

        def lose() -> None:
            for broker_session in broker_sessions:
                self.broker.lifecycle.lose_session(broker_session)
            _clean_up(self.broker, self)

        self.broker.executor.call(lose)
        self.broker.executor.call_soon(lambda: self._listener.lost(lost))
        self._release(self.broker, None)


def simulate_connection_loss(transport: Transport) -> None:
    """Abort an embedded transport, so that the broker reacts as if the client had crashed. Intended for tests."""
    assert isinstance(transport, EmbeddedTransport)
    transport.lose()


def _claim_client_id(broker: Broker, client_id: str) -> None:
    if client_id in broker.client_ids:
        raise IllegalStateError(
            f"client identifier {client_id!r} is in use by another connection; close that connection, or use another identifier"
        )
    broker.client_ids.add(client_id)


def _clean_up(broker: Broker, transport: EmbeddedTransport) -> None:
    """Delete the temporary destinations of a connection that has ended, and free its client identifier."""
    if transport.client_id is not None:
        broker.client_ids.discard(transport.client_id)
    for address in broker.catalogue.temporary_addresses(transport):
        broker.catalogue.delete_temporary(parse_destination(address), broker.discard_all, connection_closing=True)
