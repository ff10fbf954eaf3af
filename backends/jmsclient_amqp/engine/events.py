"""The events that the engine reports after it has processed bytes.

An event has only a type and an endpoint. The caller reads messages and error conditions from the endpoint. An event that is still
queued is not added again, so a thousand messages produce a single event.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from jmsclient_amqp.engine.states import AmqpEndpoint


class EventType(Enum):
    """The kind of change to a connection, session or link."""

    OPENED = "opened"
    """The peer sent open, begin or attach. If the local state is still FRESH, the peer is waiting for this side to respond."""
    DELIVERED = "delivered"
    """A receiving link has received complete, partial or aborted deliveries. See `ReceivingLink.take`."""
    OUTCOME = "outcome"
    """The peer has reported outcomes for messages of a sending link. See `SendingLink.take_outcomes`."""
    LINK_FLOW = "link_flow"
    """The peer sent a flow frame for a link, to grant credit, request a drain or complete a drain."""
    SESSION_FLOW = "session_flow"
    """The peer sent a flow frame for a session, for example in response to an echo request."""
    CLOSED = "closed"
    """The peer closed the endpoint with close, end or detach, or the engine closed it after a protocol violation.

    The endpoint's `condition` has the reason.
    """


class EngineEvent(NamedTuple):
    """An event on an `Engine`, `Session`, `ReceivingLink` or `SendingLink`."""

    type: EventType
    endpoint: AmqpEndpoint
