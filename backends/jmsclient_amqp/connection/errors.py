"""Converts AMQP error conditions (AMQP 1.0 sections 2.8.15 to 2.8.18) to this library's exceptions.

The condition's name selects the class. The message has the broker's text and, if one is known, the fix.
"""

from __future__ import annotations

import re

from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    JmsClientError,
    MessageFormatError,
    MessageTooLargeError,
    ResourceAllocationError,
    UnsupportedFeatureError,
)
from jmsclient.transport.openings import OpeningLostError, QueueUnavailableError
from jmsclient_amqp.engine.errors import MESSAGE_SIZE_EXCEEDED, Condition, EngineError

_FORBIDDEN = ("amqp:unauthorized-access", "amqp:not-allowed")
_PERMISSION_ADVICE = "check this user's permissions on the broker"
_ILLEGAL_STATE = ("amqp:resource-locked", "amqp:illegal-state", "amqp:internal-error")
"""Somebody else has it, or it is not in a state for that: such as a subscription that is in use with another selector."""
_CONNECTION_LEVEL_PREFIXES = ("amqp:connection:", "amqp:session:")
"""Beginnings of what a broker says that stops, or that could not follow us; nothing of that is about one thing to open."""
_TOO_LARGE = re.compile(r"AMQ149005|AMQ149007|Record is too large")
"""Artemis has no condition for a message whose headers do not fit in a journal record."""
_NODE_DOWN = re.compile(
    r"is down or inaccessible|is stopped by supervisor|crashed and failed to restart|due to timeout"
    r"|[ {,](noproc|nodedown|noconnection)\b"
)
"""RabbitMQ has no condition of its own for a queue whose node is down; only the description distinguishes it."""


def queue_unavailable(subject: str, reason: object) -> QueueUnavailableError | None:
    """Return the error for a refusal whose `reason` is that the queue's node is down, or None for any other reason."""
    if not _NODE_DOWN.search(str(reason)):
        return None
    return QueueUnavailableError(f"the broker refused {subject}: {reason}; try again when the queue's node is running")


def is_type_mismatch(condition: Condition | None) -> bool:
    """The destination exists, and is not what naming it so would make."""
    return condition is not None and condition.name == "amqp:precondition-failed"


def link_refused(subject: str, condition: Condition | None, *, selector: bool = False) -> JmsClientError:
    """A link was not attached, or was taken away: `subject` names it, such as "a consumer of queue:///orders"."""
    if condition is None:
        return InvalidDestinationError(f"the broker refused {subject} and gave no reason")
    if unavailable := queue_unavailable(subject, condition):
        return unavailable
    text = f"the broker refused {subject}: {condition}"
    name = condition.name
    if name == "amqp:not-found":
        return InvalidDestinationError(f"{text}; create the destination on the broker, or enable automatic creation")
    if name in _FORBIDDEN or (name == "amqp:internal-error" and "permission" in condition.description):  # so Artemis, of senders
        return ConfigurationError(f"{text}; {_PERMISSION_ADVICE}")
    if name == "amqp:invalid-field" and selector:
        return InvalidSelectorError(text)
    if name == "amqp:not-implemented":
        return UnsupportedFeatureError(text)
    if name == "amqp:resource-limit-exceeded":
        return ResourceAllocationError(text)
    if name in _ILLEGAL_STATE:
        return IllegalStateError(text)
    return InvalidDestinationError(text)


def is_unrelated_to_attach(condition: Condition | None) -> bool:
    """A connection or session ended for a reason that has nothing to do with what was to be opened on it."""
    if condition is None or condition.name.startswith(_CONNECTION_LEVEL_PREFIXES):
        return True
    if condition.description.startswith("Connection forced") or _NODE_DOWN.search(condition.description):  # RabbitMQ
        return True
    return condition.name == "amqp:resource-limit-exceeded" and "idle" in condition.description


def attach_interrupted(subject: str, condition: Condition, cause: JmsClientError, *, only_attach: bool) -> JmsClientError:
    """The peer did not answer the attach of `subject` and ended the connection or session, with `cause`. `only_attach`: it had no other to
    answer (see `openings.py`)."""
    if not only_attach:
        return OpeningLostError(f"{cause}; the broker refused one of several links that were being opened, possibly {subject}")
    error = link_refused(subject, condition)
    error.__cause__ = ConnectionLostError(str(cause))
    return error


def limit_reached(subject: str, error: EngineError) -> ResourceAllocationError:
    """The broker allows no more links or sessions."""
    return ResourceAllocationError(
        f"{subject} cannot be opened: {error.condition.description}; "
        "close unused sessions, consumers or producers, or open another connection"
    )


def link_lost(subject: str, condition: Condition | None, *, protocol_violation: bool = False) -> JmsClientError:
    """A link that worked was closed by the peer; or by us, because of what the peer did (`protocol_violation`)."""
    if protocol_violation and condition is not None and condition.name == MESSAGE_SIZE_EXCEEDED:
        return ConnectionLostError(
            f"{subject} was closed: the broker sent {condition.description}; raise the limit with ?max_message_bytes=…"
        )
    if protocol_violation:
        return ConnectionLostError(f"{subject} was closed because the broker violated the AMQP protocol ({condition})")
    return ConnectionLostError(f"the broker closed {subject} {_reason(condition)}")


def session_ended(condition: Condition | None, *, protocol_violation: bool = False) -> JmsClientError:
    """A session was ended by the peer; or by us, because of what the peer did (`protocol_violation`)."""
    if protocol_violation:
        return ConnectionLostError(f"the session was ended because the broker violated the AMQP protocol ({condition})")
    error = ConnectionLostError(f"the broker ended the session {_reason(condition)}")
    if condition is not None and condition.name in _FORBIDDEN:  # RabbitMQ 3 checks the right to send only when a message arrives
        error.__cause__ = ConfigurationError(_PERMISSION_ADVICE)
    return error


def _reason(condition: Condition | None) -> str:
    if condition is None:
        return "without a reason"
    return f"({condition}); {_PERMISSION_ADVICE}" if condition.name in _FORBIDDEN else f"({condition})"


def open_refused(peer: str, condition: Condition | None, client_id: str | None) -> JmsClientError:
    """The connection was closed instead of opened. `client_id` where the user gave one."""
    if condition is not None and condition.name == "amqp:invalid-field" and client_id is not None:
        return ConnectionLostError(  # it may be free again soon: it is worth another try
            f"{peer} refused the client id {client_id!r} ({condition}): another connection is using it; "
            "close that connection, or use another id"
        )
    if condition is not None and condition.name == "amqp:not-found":
        return ConfigurationError(f"{peer} has no such virtual host ({condition}): specify an existing one with ?vhost=NAME")
    return connection_ended(peer, condition)


def connection_ended(peer: str, condition: Condition | None) -> JmsClientError:
    """The connection was closed, or its protocol broke."""
    if condition is None:
        return ConnectionLostError(f"{peer} closed the connection")
    if condition.name == "amqp:connection:framing-error" and "SASL" in condition.description:
        return ConfigurationError(f"{peer} requires authentication: give a user name and a password")
    if condition.name == "amqp:resource-limit-exceeded" and "idle" in condition.description:
        return ConnectionLostError(f"{peer} sent nothing for longer than the idle timeout ({condition})")
    if condition.name in _FORBIDDEN:
        return ConfigurationError(f"{peer} denied access to this client ({condition}): check user name, password and permissions")
    return ConnectionLostError(f"the connection to {peer} ended: {condition}")


def permanent_rejection(subject: str, condition: Condition | None) -> JmsClientError | None:
    """Return why another attempt would be rejected too: because of the destination, the user's rights or the message itself."""
    if condition is None:
        return None
    if condition.name == MESSAGE_SIZE_EXCEEDED or _TOO_LARGE.search(condition.description):
        return MessageTooLargeError(
            f"{subject}: the broker {describe_rejection(condition)}; send less, or raise the broker's limit"
        )
    if condition.name in ("amqp:decode-error", "amqp:invalid-field"):
        return MessageFormatError(f"{subject}: the broker {describe_rejection(condition)}")
    return link_refused(subject, condition) if condition.name in (*_FORBIDDEN, "amqp:not-found") else None


def describe_rejection(condition: Condition | None) -> str:
    """What a rejected send says."""
    return "rejected it without a reason" if condition is None else f"rejected it ({condition})"
