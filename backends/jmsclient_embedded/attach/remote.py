"""The transport, sessions and senders of a client whose broker runs in the process that holds the store.

Each call becomes a request that carries the remaining timeout. An error in the server is raised again in the client. See
`jmsclient/transport/contract.py` and rules IF-9, IF-10 and IF-28.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any, Literal

from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.destination import Destination, display_name
from jmsclient.errors import (
    ConnectionLostError,
    IllegalStateError,
    JmsClientError,
    RequestTimeoutError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.message import PlainContent, envelope
from jmsclient.transport.administration import Administration
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import (
    Peer,
    Receipt,
    ReceiverSpec,
    Sender,
    Sink,
    Transport,
    TransportSession,
)
from jmsclient_embedded.attach.client_connection import ClientConnection
from jmsclient_embedded.attach.remote_administration import remote_administration
from jmsclient_embedded.attach.remote_receiver import RemoteReceiver
from jmsclient_embedded.local.sender import ensure_message_id

SEND_BYTES = 8 * 1024 * 1024
"""The maximum size of the messages in one send request. A larger message is sent alone."""
SEND_TIMEOUT_MARGIN = 5.0
"""The seconds to wait beyond a send's own timeouts before treating the server as unresponsive."""


class RemoteTransport(Transport):
    """A connection to the broker of another process on this machine. Thread-safe."""

    def __init__(self, connection: ClientConnection, peer: Peer, capabilities: Capabilities) -> None:
        self.peer = peer
        self.capabilities = capabilities
        self.connection = connection
        self._numbers = itertools.count(1)
        self._sessions: dict[RemoteSession, None] = {}
        self._administration = remote_administration(connection)

    def open_session(self, *, transacted: bool, deadline: float | None) -> RemoteSession:
        number = next(self._numbers)
        self.connection.call("open_session", deadline, session=number, transacted=transacted)
        session = RemoteSession(self, number)
        self._sessions[session] = None
        return session

    def administration(self) -> Administration:
        return self._administration

    def next_number(self) -> int:
        """Return an unused number for a new session, receiver or sender."""
        return next(self._numbers)

    def forget(self, session: RemoteSession) -> None:
        """Stop tracking a session that has closed."""
        self._sessions.pop(session, None)

    def close(self, deadline: float | None) -> None:
        try:
            for session in () if self.connection.is_dead else self._sessions.copy():
                session.close(deadline)
        finally:  # if the server does not respond, it still requeues this client's messages when the socket closes
            self.connection.close(deadline)


class RemoteSession(TransportSession):
    """A proxy for a session in the process that holds the store. Thread-safe."""

    def __init__(self, transport: RemoteTransport, number: int) -> None:
        self._transport = transport
        self._connection = transport.connection
        self._number = number
        self._receivers: dict[int, RemoteReceiver] = {}
        self._closed = False

    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> RemoteReceiver:
        self._check_open()
        receiver = RemoteReceiver(self._connection, self._transport.next_number(), sink)
        receiver.open(self._number, spec, deadline)
        self._receivers[receiver.number] = receiver
        return receiver

    def open_sender(self, destination: Destination, deadline: float | None) -> RemoteSender:
        self._check_open()
        number = self._transport.next_number()
        self._call("open_sender", deadline, sender=number, destination=destination)
        return RemoteSender(self._connection, number, destination)

    @waits
    def flush(self, deadline: float | None) -> WaitSteps[None]:
        yield from as_steps(self._call, "flush", deadline)

    @waits
    def commit(self, deadline: float | None) -> WaitSteps[None]:
        if self._connection.error is not None:
            raise TransactionRolledBackError(f"nothing was committed: {self._connection.error}") from self._connection.error
        self._check_open()
        try:
            yield from as_steps(self._call, "commit", deadline)
        except (ConnectionLostError, RequestTimeoutError) as error:
            raise TransactionInDoubtError(f"it may have been committed: {error}") from error

    @waits
    def rollback(self, *, redelivery_delay: float, deadline: float | None) -> WaitSteps[None]:
        yield from as_steps(self._call, "rollback", deadline, redelivery_delay=redelivery_delay)

    def unsubscribe(self, name: str, deadline: float | None) -> None:
        self._call("unsubscribe", deadline, name=name)

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        destination: Destination = self._call("create_temporary", deadline, kind=kind)
        return destination

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        self._call("delete_temporary", deadline, destination=destination)

    def close(self, deadline: float | None) -> None:
        if self._closed or self._connection.is_dead:
            return
        for receiver in self._receivers.copy().values():
            receiver.stop()
        self._connection.call("close_session", deadline, in_order=True, session=self._number)
        self._closed = True
        for number in self._receivers:
            self._connection.push_handlers.pop(number, None)
        self._transport.forget(self)

    @waits
    def _call(self, request_name: str, deadline: float | None, **arguments: Any) -> WaitSteps[Any]:
        self._check_open()
        return (yield from as_steps(self._connection.call, request_name, deadline, session=self._number, **arguments))

    def _check_open(self) -> None:
        self._connection.check_open()
        if self._closed:
            raise IllegalStateError("this session is closed")


class RemoteSender(Sender):
    """A proxy for a sender in the process that holds the store. Thread-safe."""

    def __init__(self, connection: ClientConnection, number: int, destination: Destination) -> None:
        self._connection = connection
        self._number = number
        self._name = display_name(destination)

    @waits
    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[list[Receipt]]:
        self._connection.check_open()
        ids = [ensure_message_id(message) for message in messages]
        receipts: list[Receipt] = []
        for pieces in _split_into_chunks([envelope.encode(message) for message in messages]):
            first = len(receipts)
            try:
                receipts += yield from self._send(pieces, ids[first : first + len(pieces)], room_deadline, confirm_timeout)
            except JmsClientError as error:
                if not first:
                    raise
                raise _partial_send_error(error, ids, first, len(pieces)) from error
        return receipts

    def _send(
        self, pieces: list[bytes], ids: list[str], room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[list[Receipt]]:
        connection = self._connection
        quota_timeout = connection.clock.remaining(room_deadline)
        deadline = None
        if quota_timeout is not None and confirm_timeout is not None:
            deadline = connection.clock.deadline(quota_timeout + confirm_timeout + SEND_TIMEOUT_MARGIN)
        try:
            sent_ids = yield from as_steps(
                connection.call, "send", deadline, pieces=pieces, sender=self._number, room=quota_timeout, confirm=confirm_timeout
            )
        except (ConnectionLostError, RequestTimeoutError) as error:
            raise SendError(f"{self._name}: {error}", in_doubt=ids) from error
        return [Receipt(message_id) for message_id in sent_ids]

    def close(self, deadline: float | None) -> None:
        if not self._connection.is_dead:
            self._connection.call("close_sender", deadline, sender=self._number)


def _partial_send_error(error: JmsClientError, ids: list[str], first: int, count: int) -> SendError:
    """Build the error for a send that failed partway. The failed chunk has `count` messages, starting at index `first`."""
    failed_ids = ids[first : first + count]
    if isinstance(error, SendError):
        confirmed, in_doubt, unsent = error.confirmed, error.in_doubt, error.unsent
    else:
        confirmed, in_doubt, unsent = (), (), tuple(failed_ids)
    return SendError(
        str(error.args[0]), confirmed=(*ids[:first], *confirmed), in_doubt=in_doubt, unsent=(*unsent, *ids[first + count :])
    )


def _split_into_chunks(pieces: list[bytes]) -> Iterator[list[bytes]]:
    chunk: list[bytes] = []
    size = 0
    for encoded_message in pieces:
        if chunk and size + len(encoded_message) > SEND_BYTES:
            yield chunk
            chunk = []
            size = 0
        chunk.append(encoded_message)
        size += len(encoded_message)
    if chunk:
        yield chunk
