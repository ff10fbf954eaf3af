"""The interfaces through which sessions use their connection and links use their session, without import cycles."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from jmsclient_amqp.engine.dispositions import Dispositions
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import FastPath
from jmsclient_amqp.engine.performatives import Begin, Performative
from jmsclient_amqp.engine.states import AmqpEndpoint, EndpointState


class ConnectionContext(Protocol):
    """The part of `Engine` that sessions and links use."""

    first_id: int
    handle_max: int
    max_frame: int
    max_message: int
    is_server: bool
    output: list[bytes]
    fast_paths: dict[bytes, FastPath]
    pending_flows: dict[Any, None]

    @property
    def remote_max_frame(self) -> int:
        """The size in bytes of the largest frame that the peer accepts."""

    def add_event(self, event_type: EventType, endpoint: AmqpEndpoint) -> None:
        """Queue an event for the engine's user."""

    def allocate_channel(self, session: Any) -> int:
        """Assign a free channel to `session` and return it."""

    def free_channel(self, session: Any) -> None:
        """Free the channel of a session that both sides have ended."""

    def next_delivery_base(self) -> int:
        """Return the base for a new session's delivery numbers."""


class SessionContext(Protocol):
    """The part of `Session` that links use."""

    local_state: EndpointState
    engine: ConnectionContext
    channel: int
    remote: Begin | None
    remote_channel: int
    next_number: int
    first_discarded: int | None
    dispositions: Dispositions

    @property
    def has_blocked_transfers(self) -> bool:
        """Whether transfers are waiting for the peer's window."""

    def write(self, performative: Performative) -> None:
        """Send a frame on this session's channel."""

    def write_after_transfers(self, performative: Performative) -> None:
        """Send a frame after all transfers that are waiting for the peer's window."""

    def flow(self, *, echo: bool = False, **link: Any) -> None:
        """Send a flow frame with the session's window and the given link fields."""

    def allocate_handle(self, link: Any) -> int:
        """Assign a free handle to `link` and return it."""

    def free_handle(self, link: Any) -> None:
        """Free the handle of a link that both sides have detached."""

    def count_transfers(self, count: int) -> None:
        """Record that `count` transfer frames were received."""

    def transfer(self, frames: Sequence[bytes], count: int) -> None:
        """Send `count` transfer frames, or queue them until the peer's window opens."""

    def delivery_number(self, delivery_id: int) -> int:
        """Return the connection-wide number of a new incoming delivery."""
