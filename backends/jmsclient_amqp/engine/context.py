"""What is below in the engine knows this of what it belongs to: a session of its connection, and a link of both."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from jmsclient_amqp.engine.dispositions import Dispositions
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import FastPath
from jmsclient_amqp.engine.performatives import Begin, Performative
from jmsclient_amqp.engine.states import AmqpEndpoint, EndpointState


class ConnectionContext(Protocol):
    """What sessions know of their connection; `Engine` is one."""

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
        """Bytes of the largest frame that the peer takes."""

    def add_event(self, event_type: EventType, endpoint: AmqpEndpoint) -> None:
        """Have the events say so."""

    def allocate_channel(self, session: Any) -> int:
        """A free channel."""

    def free_channel(self, session: Any) -> None:
        """Both sides have ended a session."""

    def next_epoch(self) -> int:
        """The number from which on a new session counts deliveries."""


class SessionContext(Protocol):
    """What links know of their session; `Session` is one."""

    local_state: EndpointState
    engine: ConnectionContext
    channel: int
    remote: Begin | None
    remote_channel: int
    next_number: int
    dispositions: Dispositions

    def write(self, performative: Performative) -> None:
        """One frame on this session's channel."""

    def write_after_transfers(self, performative: Performative) -> None:
        """One frame, once all transfers that wait are sent."""

    def flow(self, *, echo: bool = False, **link: Any) -> None:
        """Tell the peer our window, and the state of a link."""

    def allocate_handle(self, link: Any) -> int:
        """A free handle."""

    def free_handle(self, link: Any) -> None:
        """Both sides have detached a link."""

    def count_transfers(self, count: int) -> None:
        """`count` transfer frames of the peer's were processed."""

    def transfer(self, frames: Sequence[bytes], count: int) -> None:
        """Send `count` transfers, or have them wait for the peer's window."""

    def delivery_number(self, delivery_id: int) -> int:
        """The number of a delivery that begins."""
