"""Classifies the errors of `Sender.send` for a trigger's publisher and the outbox's relay.

`classify` gives each error one reason. `is_outage` is a separate question, because a send can fail for any reason and also leave
messages unconfirmed, or lose its connection.
"""

from __future__ import annotations

from enum import Enum, auto

from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    DestinationPausedError,
    JmsClientError,
    MessageFormatError,
    MessageTooLargeError,
    RequestTimeoutError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.transport.capabilities import Capabilities


class SendFailure(Enum):
    """The reason why a send failed."""

    PERMANENT = auto()
    """The send will keep failing until the message, the program or the broker's configuration changes."""
    PAUSED = auto()
    """The destination is paused, and the same send can be repeated."""
    FULL = auto()
    """The destination is full, or the broker has rolled back because it is full or paused."""
    REJECTED = auto()
    """The broker turned single messages down without a known reason, or a queue filled up during a send over AMQP."""
    ROLLED_BACK = auto()
    """The broker chose to roll the transaction back, without a known reason."""
    UNKNOWN = auto()
    """The provider raised an error of unknown meaning, although its connection works."""
    OTHER = auto()
    """The error says nothing about the messages or their destination, as after a timeout or on a closed session."""


BACKPRESSURE = (SendFailure.FULL, SendFailure.PAUSED)
"""The reasons for which a send waits for its destination without a time limit."""
UNEXPLAINED = (SendFailure.ROLLED_BACK, SendFailure.UNKNOWN)
"""The reasons for which a send fails as a whole, so that any one of its messages may be at fault."""
_PERMANENT_ERRORS = (ConfigurationError, MessageFormatError, MessageTooLargeError, UnsupportedFeatureError)


def classify(error: BaseException) -> SendFailure:
    """Return the reason why a send failed. If several reasons apply, the first in `SendFailure` counts."""
    if not isinstance(error, JmsClientError) or _caused_by(error, *_PERMANENT_ERRORS):
        return SendFailure.PERMANENT
    reason = _unwrapped(error)
    if isinstance(reason, DestinationPausedError):
        return SendFailure.PAUSED
    if _caused_by(reason, ResourceAllocationError, DestinationPausedError):
        return SendFailure.FULL
    if isinstance(error, SendError) and reason is None and not error.in_doubt:
        return SendFailure.REJECTED
    if is_rollback_by_broker(reason):
        return SendFailure.ROLLED_BACK
    if type(reason) is JmsClientError:
        return SendFailure.UNKNOWN
    return SendFailure.OTHER


def is_outage(error: BaseException) -> bool:
    """Return whether the broker was unavailable or did not respond."""
    if isinstance(error, SendError):
        return bool(error.in_doubt) or isinstance(error.__cause__, ConnectionLostError)
    return isinstance(error, ConnectionLostError | RequestTimeoutError)


def ends_at_rejection(error: BaseException | None, capabilities: Capabilities) -> bool:
    """Return whether the broker rejected the first unsent message, and the others were not tried.

    A caller that has merged independent messages into that send must send the others without it.
    """
    is_rejection = isinstance(error, SendError) and bool(error.unsent) and classify(error) is SendFailure.REJECTED
    return is_rejection and capabilities.refusal_ends_send


def is_rollback_by_broker(error: BaseException | None) -> bool:
    """Return whether the broker chose to roll a transaction back, and neither an outage nor an unknown error forced that."""
    if not isinstance(error, TransactionRolledBackError):
        return False
    cause = error.__cause__
    if cause is None:
        return True
    return not (is_outage(cause) or type(_unwrapped(cause)) is JmsClientError or _caused_by(cause, ConnectionLostError))


def _unwrapped(error: BaseException) -> BaseException | None:
    """Return the error itself, or the cause of a SendError, which only lists the messages."""
    return error.__cause__ if isinstance(error, SendError) else error


def _caused_by(error: BaseException | None, *types: type[Exception]) -> bool:
    return error is not None and (isinstance(error, types) or _caused_by(error.__cause__, *types))
