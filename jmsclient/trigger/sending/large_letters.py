"""Sends the dead letters that are large enough to exceed a broker's frame limit. Rules: TR-45."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import ConnectionLostError, IllegalStateError, JmsClientError, MessageTooLargeError, SendError
from jmsclient.jms.sending.apart import OwnConnection, OwnConnections
from jmsclient.jms.sending.send_resources import SendResources
from jmsclient.jms.sending.shared_sessions import SEND_TIMEOUT, SharedSessions
from jmsclient.message import PlainContent
from jmsclient.transport.brokers.frame_limit import frame_limit_hint, is_connection_loss
from jmsclient.transport.contract import Sender
from jmsclient.trigger.sending.send_watch import SendWatch
from jmsclient.trigger.state.oversized_letters import LargeLetter


class LargeLetterSender:
    """Sends one trigger's large dead letters, each on a connection of its own once it has met two losses. Thread-safe."""

    def __init__(self, resources: SendResources, clock: Clock, watch: SendWatch) -> None:
        self._resources = resources
        self._clock = clock
        self._watch = watch
        self._own_connections = OwnConnections(resources.connections, clock)

    def send(self, destination: Destination, content: PlainContent, letter: LargeLetter, deadline: float | None) -> None:
        """Make one attempt, and raise the errors of `Sender.send`.

        Raises:
            MessageTooLargeError: The letter has ended another connection of its own.
        """
        self._resources.connections.any_connected(deadline)
        if letter.goes_apart:
            with self._own_connections.connect(destination) as connection:
                if self._own_connections.is_closed:
                    raise IllegalStateError("nothing was sent, because the trigger has stopped")
                if connection is not None:
                    return self._send_apart(connection, destination, content, letter, deadline)
        with self._sender(self._resources.sessions, destination, deadline) as sender:
            try:
                self._send_once(sender, content, letter, deadline)
            except JmsClientError as error:
                if is_connection_loss(error):
                    letter.record_shared_loss()
                raise

    def close(self) -> None:
        """End the sends in progress. Idempotent."""
        self._resources.sessions.discard(self)
        self._own_connections.close()

    def _send_apart(
        self,
        connection: OwnConnection,
        destination: Destination,
        content: PlainContent,
        letter: LargeLetter,
        deadline: float | None,
    ) -> None:
        sender = None
        try:
            with self._sender(connection.sessions, destination, deadline) as sender:
                self._send_once(sender, content, letter, deadline)
        except JmsClientError as error:
            if sender is not None and is_connection_loss(error) and connection.has_ended():
                letter.record_own_loss()
                if letter.is_too_large:
                    raise MessageTooLargeError(f"the connection keeps being lost; {frame_limit_hint(letter.size)}") from error
            if isinstance(error, ConnectionLostError):  # that type would mean that the received message is back at the broker
                raise SendError(str(error), unsent=[str(content.message_id)]) from error
            raise

    @contextmanager
    def _sender(self, sessions: SharedSessions, destination: Destination, deadline: float | None) -> Iterator[Sender]:
        with self._watch.attempt(destination.address), sessions.borrow(self, destination, deadline) as session:
            yield session.senders.sender(destination)

    def _send_once(self, sender: Sender, content: PlainContent, letter: LargeLetter, deadline: float | None) -> None:
        room_deadline = self._clock.deadline(SEND_TIMEOUT) if deadline is None else deadline
        sender.send_once([content], room_deadline=room_deadline, confirm_timeout=SEND_TIMEOUT)
        letter.forget()
