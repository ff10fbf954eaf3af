"""The requests that an attached client can make, with their arguments and results. Errors are returned to the client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import IllegalStateError, UnsupportedFeatureError
from jmsclient.message import envelope
from jmsclient.transport.administration import CALLS
from jmsclient.transport.contract import ReceiverSpec, Sender, Transport, TransportSession
from jmsclient_embedded.attach.frames import Frame
from jmsclient_embedded.attach.server_receiver import ServerReceiver
from jmsclient_embedded.attach.values import from_json, plain_content


class RequestHandler:
    """Executes one client's requests on its transport. It is as thread-safe as that transport.

    The client numbers its sessions, senders and receivers. The names of the request methods and of their keyword arguments are part
    of the protocol.
    """

    def __init__(
        self,
        transport: Transport,
        clock: Clock,
        receivers: dict[int, ServerReceiver],
        new_receiver: Callable[[int], ServerReceiver],
    ) -> None:
        self._transport = transport
        self._clock = clock
        self._receivers = receivers
        self._new_receiver = new_receiver
        self._sessions: dict[int, TransportSession] = {}
        self._senders: dict[int, tuple[int, Sender]] = {}

    def handle(self, frame: Frame) -> Any:
        """Execute the request in `frame` and return its result. Errors propagate to the caller."""
        header = frame.header
        remaining = header.get("left")
        deadline = self._clock.deadline(None if remaining is None else float(remaining))
        arguments = {name: from_json(value) for name, value in header.get("with", {}).items()}
        if frame.pieces:
            arguments["pieces"] = frame.pieces
        name = header["ask"]
        if name not in REQUEST_NAMES:
            raise UnsupportedFeatureError(f"{name!r}: the process that holds the store does not support this request")
        return getattr(self, name)(deadline, **arguments)

    # -- sessions --------------------------------------------------------------------------------------------------------

    def open_session(self, deadline: float | None, *, session: int, transacted: bool) -> None:
        self._sessions[session] = self._transport.open_session(transacted=transacted, deadline=deadline)

    def close_session(self, deadline: float | None, *, session: int) -> None:
        transport_session = self._sessions.get(session)
        if transport_session is None:
            return
        transport_session.close(deadline)
        del self._sessions[session]
        for number, server_receiver in list(self._receivers.items()):
            if server_receiver.session_number == session:
                del self._receivers[number]
        for number, (owner, _) in list(self._senders.items()):
            if owner == session:
                del self._senders[number]

    def flush(self, deadline: float | None, *, session: int) -> None:
        self._session(session).flush(deadline)

    def commit(self, deadline: float | None, *, session: int) -> None:
        self._session(session).commit(deadline)

    def rollback(self, deadline: float | None, *, session: int, redelivery_delay: float) -> None:
        self._session(session).rollback(redelivery_delay=redelivery_delay, deadline=deadline)

    def unsubscribe(self, deadline: float | None, *, session: int, name: str) -> None:
        self._session(session).unsubscribe(name, deadline)

    def create_temporary(self, deadline: float | None, *, session: int, kind: Literal["queue", "topic"]) -> Destination:
        return self._session(session).create_temporary(kind, deadline)

    def delete_temporary(self, deadline: float | None, *, session: int, destination: Destination) -> None:
        self._session(session).delete_temporary(destination, deadline)

    # -- receivers -------------------------------------------------------------------------------------------------------

    def open_receiver(self, deadline: float | None, *, session: int, receiver: int, spec: ReceiverSpec) -> dict[str, Any]:
        server_receiver = self._new_receiver(receiver)
        server_receiver.session_number = session
        server_receiver.receiver = opened = self._session(session).open_receiver(spec, server_receiver, deadline)
        self._receivers[receiver] = server_receiver
        return {
            "default_read_ahead": opened.default_read_ahead,
            "error_destination": opened.error_destination,
            "redelivery_delay": opened.redelivery_delay,
        }

    def drain(self, deadline: float | None, *, receiver: int) -> None:
        self._receiver(receiver).receiver.drain(deadline)

    def refuse(self, deadline: float | None, *, receiver: int, first: int, number: int) -> tuple[int, int]:
        return self._receiver(receiver).refuse(first, number, deadline)

    def close_receiver(self, deadline: float | None, *, receiver: int) -> None:
        server_receiver = self._receivers.get(receiver)
        if server_receiver is None:
            return
        server_receiver.receiver.close(deadline)
        server_receiver.closed_by_client = True
        if not server_receiver.unsettled:
            self._receivers.pop(receiver, None)

    def handing_over(self, deadline: float | None, *, receiver: int, tags: list[int]) -> None:
        server_receiver = self._receivers.get(receiver)
        if server_receiver is None:
            return
        arrivals = server_receiver.find(tags)
        server_receiver.receiver.handing_over(arrivals)
        for arrival in arrivals:
            arrival.handed_over = True

    # -- senders ---------------------------------------------------------------------------------------------------------

    def open_sender(self, deadline: float | None, *, session: int, sender: int, destination: Destination) -> None:
        self._senders[sender] = session, self._session(session).open_sender(destination, deadline)

    def close_sender(self, deadline: float | None, *, sender: int) -> None:
        session_and_sender = self._senders.pop(sender, None)
        if session_and_sender is not None:
            session_and_sender[1].close(deadline)

    def send(
        self, deadline: float | None, *, sender: int, room: float | None, confirm: float | None, pieces: list[bytes]
    ) -> list[str]:
        session_and_sender = self._senders.get(sender)
        if session_and_sender is None:
            raise IllegalStateError("this sender is closed")
        messages = [plain_content(envelope.decode(encoded_message)) for encoded_message in pieces]
        receipts = session_and_sender[1].send(messages, room_deadline=self._clock.deadline(room), confirm_timeout=confirm)
        return [receipt.message_id for receipt in receipts]

    # -- administration --------------------------------------------------------------------------------------------------

    def administration(self, deadline: float | None, *, method: str, positional: list[Any], named: dict[str, Any]) -> Any:
        if method not in CALLS:
            raise UnsupportedFeatureError(f"{method!r}: the process that holds the store does not support this call")
        return getattr(self._transport.administration(), method)(*positional, **named)

    # -- lookup by number ------------------------------------------------------------------------------------------------

    def _session(self, number: int) -> TransportSession:
        session = self._sessions.get(number)
        if session is None:
            raise IllegalStateError("this session is closed")
        return session

    def _receiver(self, number: int) -> ServerReceiver:
        receiver = self._receivers.get(number)
        if receiver is None:
            raise IllegalStateError("this receiver is closed")
        return receiver


REQUEST_NAMES = frozenset(name for name in vars(RequestHandler) if not name.startswith("_") and name != "handle")
