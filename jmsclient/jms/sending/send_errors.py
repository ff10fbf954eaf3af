"""Classifies the errors of `Sender.send` for a trigger's publisher."""

from __future__ import annotations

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


def is_outage(error: BaseException) -> bool:
    """Return whether the broker was unavailable or did not respond."""
    if isinstance(error, SendError):
        return bool(error.in_doubt) or isinstance(error.__cause__, ConnectionLostError)
    return isinstance(error, ConnectionLostError | RequestTimeoutError)


def is_backpressure(error: BaseException) -> bool:
    """Return whether the destination is full or paused."""
    return _caused_by(error, ResourceAllocationError, DestinationPausedError) and not _caused_by(error, MessageTooLargeError)


def is_paused(error: BaseException) -> bool:
    """Return whether the destination is paused."""
    return isinstance(error.__cause__ if isinstance(error, SendError) else error, DestinationPausedError)


def is_permanent(error: BaseException) -> bool:
    """Return whether the send will keep failing until the message, the program or the broker's configuration changes."""
    if not isinstance(error, JmsClientError):
        return True
    return _caused_by(error, ConfigurationError, MessageFormatError, MessageTooLargeError, UnsupportedFeatureError)


def is_rejection(error: BaseException) -> bool:
    """Return whether the broker turned single messages down without a reason that we know, as it can over AMQP."""
    return isinstance(error, SendError) and error.__cause__ is None and not error.in_doubt


def is_known_id(error: BaseException) -> bool:
    """Return whether Artemis refused a commit for a known `_AMQ_DUPL_ID`. Over AMQP, only the error's text shows that."""
    return isinstance(error.__cause__, TransactionRolledBackError) and "Duplicate message detected" in str(error.__cause__)


def is_unclassified(error: BaseException) -> bool:
    """Return whether the provider raised an error of unknown meaning, although its connection works."""
    return type(error.__cause__ if isinstance(error, SendError) else error) is JmsClientError


def is_rollback_by_broker(error: BaseException | None) -> bool:
    """Return whether the broker chose to roll a transaction back, and neither an outage nor an unclassified error forced that."""
    if not isinstance(error, TransactionRolledBackError):
        return False
    cause = error.__cause__
    return cause is None or not (is_outage(cause) or is_unclassified(cause) or _caused_by(cause, ConnectionLostError))


def is_unexplained(error: BaseException) -> bool:
    """Return whether a send failed as a whole without a known reason, so that any one of its messages may be at fault."""
    is_rollback = is_rollback_by_broker(error.__cause__ if isinstance(error, SendError) else error)
    return is_unclassified(error) or (is_rollback and not is_backpressure(error) and not is_permanent(error))


def _caused_by(error: BaseException | None, *types: type[Exception]) -> bool:
    return error is not None and (isinstance(error, types) or _caused_by(error.__cause__, *types))
