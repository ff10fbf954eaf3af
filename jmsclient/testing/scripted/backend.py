"""`ScriptedBackend`: in-memory queues with faults that a test controls.

A test can delay confirmations, refuse an attach, drop the connection or close receivers. Rules TR-67, IF-10, IF-27.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from types import TracebackType

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConnectionLostError
from jmsclient.message import Body, Message, PlainContent, checked_body
from jmsclient.testing.scripted.state import (
    ERROR_DESTINATION,
    DeadLetter,
    ScriptedState,
    Settlement,
    check_capabilities,
)
from jmsclient.testing.scripted.transport import ScriptedTransport
from jmsclient.transport import registry
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Backend, Endpoint, Transport, TransportListener

DEFAULT_CAPABILITIES = Capabilities(
    take_on_arrival=True,
    release_without_count=True,
    delivery_count="exact",
    count_after_loss="raised",
    reject="dead_letter",
    close_returns_unsettled="at_close",
    drain="yes",
    transactions=True,
    browse=True,
)
"""The default capabilities. They omit `delayed_release`, so the library holds delayed messages in the client (TR-67)."""

_schemes = (f"scripted-{number}" for number in itertools.count(1))


class ScriptedBackend(Backend):
    """A thread-safe backend that injects faults. Its `with` block registers it; connect to its `url`.

    Calls return at once, and a transport thread delivers their effects. Leaving the block closes the remaining connections.

    Args:
        capabilities: The features to declare.
        scheme: The URL scheme. Default: a unique one.
    """

    __test__ = False
    reconnect_by_default = False
    has_server = False
    error_destination = ERROR_DESTINATION
    """The destination of rejected messages if the capability `reject` is "dead_letter"."""

    def __init__(self, capabilities: Capabilities = DEFAULT_CAPABILITIES, *, scheme: str | None = None) -> None:
        check_capabilities(capabilities)
        self.scheme = scheme or next(_schemes)
        self.schemes: Sequence[str] = (self.scheme,)
        self._state = ScriptedState(capabilities)
        self._transports: tuple[ScriptedTransport, ...] = ()

    @property
    def url(self) -> str:
        """The URL to connect to."""
        return f"{self.scheme}:"

    def __enter__(self) -> ScriptedBackend:
        registry.register(self.scheme, self)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        registry.unregister(self.scheme)
        for transport in self._transports:
            transport.close(None)

    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        with self._state.lock:
            if self._state.refused_connect is not None:
                raise self._state.refused_connect
        transport = ScriptedTransport(self._state, self._wake_all, endpoint, listener)
        with self._state.lock:
            self._transports = (*(other for other in self._transports if other.failure is None), transport)
        return transport

    def _wake_all(self) -> None:
        for transport in self._transports:
            transport.wake()

    # -- queue contents -----------------------------------------------------------------------------------------------

    def deliver(
        self,
        destination: str | Destination,
        contents: PlainContent | Message | Body | Iterable[PlainContent | Message | str | bytes],
        delivery_count: int = 1,
        *,
        persistent: bool = True,
    ) -> list[str]:
        """Put messages on a queue.

        Args:
            destination: A queue name, a URI or a destination.
            contents: One message or body, or a list or tuple of them.
            delivery_count: The delivery count of each message's first delivery, or -1 for unknown.
            persistent: The persistence of messages given as plain bodies.

        Returns:
            The message ids.
        """
        address = parse_destination(destination).address
        items = contents if isinstance(contents, list | tuple) else [contents]
        ids: list[str] = []
        with self._state.lock:
            for item in items:
                content = _content(item, persistent)
                if content.message_id is None:
                    content.message_id = f"ID:scripted-{self._state.next_number()}"
                content.destination = content.destination or address
                self._state.queues.put(address, content, delivery_count)
                ids.append(content.message_id)
        self._wake_all()
        return ids

    def waiting(self, destination: str | Destination) -> list[PlainContent]:
        """List a queue's waiting messages.

        Args:
            destination: A queue name, a URI or a destination.

        Returns:
            The messages' contents in order. Messages that receivers hold are omitted.
        """
        with self._state.lock:
            return self._state.queues.contents(parse_destination(destination).address)

    # -- fault injection ----------------------------------------------------------------------------------------------

    def refuse_connect(self, error: Exception | None) -> None:
        """Fail all further connection attempts.

        Args:
            error: The error to raise, or None to stop failing.
        """
        with self._state.lock:
            self._state.refused_connect = error

    def refuse_attach(self, error: Exception | None) -> None:
        """Fail all further attempts to open a receiver or sender.

        Args:
            error: The error to raise, or None to stop failing.
        """
        with self._state.lock:
            self._state.refused_attach = error

    def refuse_sends(self, error: Exception | None) -> None:
        """Fail all further sends before they are written.

        Args:
            error: The error to raise, or None to stop failing.
        """
        with self._state.lock:
            self._state.refused_send = error

    def refuse_commits(self, error: Exception | None, *, applied: bool = False) -> None:
        """Fail all further commits.

        Args:
            error: The error to raise, or None to stop failing.
            applied: Whether a failing commit still takes effect. Otherwise the transaction is rolled back.
        """
        with self._state.lock:
            self._state.refused_commit = None if error is None else (error, applied)

    def hold_confirmations(self) -> None:
        """Accept sends, but do not confirm them until `release_confirmations` is called."""
        with self._state.lock:
            self._state.holds_confirmations = True

    def release_confirmations(self) -> None:
        """Confirm the held sends, and stop holding confirmations."""
        with self._state.lock:
            self._state.holds_confirmations = False
        for transport in self._transports:
            transport.post(transport.confirm)

    def lose_link(self, error: Exception | None = None) -> None:
        """Break all connections and requeue their unsettled messages.

        With the default capability `count_after_loss="raised"`, the delivery count of each of them rises, even if it was only
        buffered. With "unspecified", it rises only for the messages that the application has received.

        Args:
            error: Passed to each `TransportListener.lost`. Default: a ConnectionLostError.
        """
        for transport in self._transports:
            transport.lose_connection(error or ConnectionLostError("the link to the scripted backend was cut"))

    def close_receivers(self, error: Exception | None = None, destination: str | Destination | None = None) -> None:
        """Close receivers from the broker's side.

        Args:
            error: Passed to each `Sink.closed`.
            destination: The destination whose receivers to close, or None for all destinations.
        """
        address = None if destination is None else parse_destination(destination).address
        for transport in self._transports:
            with self._state.lock:
                receivers = [candidate for candidate in transport.receivers if address in (None, candidate.address)]
            for receiver in receivers:
                transport.post(lambda receiver=receiver: receiver.close_by_peer(error))  # type: ignore[misc]

    # -- recorded activity --------------------------------------------------------------------------------------------

    @property
    def settlements(self) -> list[Settlement]:
        """Every explicit outcome so far, in order."""
        with self._state.lock:
            return list(self._state.settlements)

    @property
    def dead_letters(self) -> list[DeadLetter]:
        """The rejected messages in order, unless the capability `reject` is "requeue"."""
        with self._state.lock:
            return list(self._state.dead_letters)

    @property
    def requests(self) -> list[tuple[str, int]]:
        """The address and count of every `Receiver.request` so far."""
        with self._state.lock:
            return list(self._state.requests)

    @property
    def violations(self) -> list[str]:
        """The library's violations of the backend contract. Tests should assert that there are none."""
        with self._state.lock:
            return list(self._state.violations)

    @property
    def stale_settlements(self) -> int:
        """The number of settlements that were made on closed or lost receivers."""
        with self._state.lock:
            return self._state.stale_settlements

    @property
    def sent(self) -> int:
        """The number of messages that senders have written."""
        with self._state.lock:
            return self._state.sent_count

    def demand(self, destination: str | Destination) -> int:
        """Read the outstanding demand of a queue's open receivers.

        Args:
            destination: A queue name, a URI or a destination.

        Returns:
            The number of messages requested and not yet delivered.
        """
        address = parse_destination(destination).address
        with self._state.lock:
            return sum(
                receiver.demand for transport in self._transports for receiver in transport.receivers if receiver.address == address
            )

    def unsettled(self, destination: str | Destination) -> list[str | None]:
        """List the unsettled messages of a queue's receivers.

        Args:
            destination: A queue name, a URI or a destination.

        Returns:
            The message ids in delivery order.
        """
        address = parse_destination(destination).address
        with self._state.lock:
            return [
                message.content.message_id
                for transport in self._transports
                for session in transport.sessions
                for receiver in session.receivers
                if receiver.address == address
                for message, _ in receiver.unsettled.values()
            ]


def _content(item: object, persistent: bool) -> PlainContent:
    if isinstance(item, Message):
        item = item.content
    if isinstance(item, PlainContent):
        return item
    kind, body, content_type = checked_body(item)
    return PlainContent(kind=kind, body=body, persistent=persistent, content_type=content_type)
