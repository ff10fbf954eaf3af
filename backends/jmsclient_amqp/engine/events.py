"""What the engine tells its user after it has processed bytes: that something happened, and to what.

An event carries no data: what was delivered is taken from the link, why something ended is said by what has ended. So a thousand
messages make one event, and an event that nobody has fetched yet is not repeated. Pure.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from jmsclient_amqp.engine.states import AmqpEndpoint


class EventType(Enum):
    """What happened to a connection, a session or a link."""

    OPENED = "opened"
    """The peer has opened, begun or attached it. Where our side is fresh, the peer was the first, and waits for our answer."""
    DELIVERED = "delivered"
    """A receiving link has messages to take, or part of one, or aborted ones; see `ReceivingLink.take`."""
    OUTCOME = "outcome"
    """The peer has said what became of messages that a sending link sent; see `SendingLink.decided`."""
    LINK_FLOW = "link_flow"
    """The peer has told its state of a link: credit to send, a wish to have it back, or an answer to a drain."""
    SESSION_FLOW = "session_flow"
    """The peer has told the state of a session, which answers a flow that asked for it."""
    CLOSED = "closed"
    """The peer has closed, ended or detached it, or the engine has, because the peer broke the rules; `condition` says why."""


class EngineEvent(NamedTuple):
    """`about` is an Engine, a Session, a ReceivingLink or a SendingLink."""

    type: EventType
    endpoint: AmqpEndpoint
