"""The result of an operator's action on one message or trigger, for the console and the commands (OP-11)."""

from __future__ import annotations

from typing import Literal, NamedTuple

from jmsclient.errors import (
    ConfigurationError,
    HistoryDataError,
    HistoryUnavailableError,
    JmsClientError,
    RequestTimeoutError,
    SendError,
    TransactionInDoubtError,
)
from jmsclient.transport.brokers.frame_limit import is_connection_loss


class ActionResult(NamedTuple):
    """`text` is the reason unless the action is done. For a retry that is done, it says why the dead letter has stayed."""

    kind: Literal["done", "refused", "unknown"]
    text: str | None = None


DONE = ActionResult("done")


def refused(reason: str) -> ActionResult:
    return ActionResult("refused", reason)


def result_of(error: JmsClientError) -> ActionResult:
    """Return the result of an action that has raised this error. Only an answer of the broker, history or worker is a refusal."""
    if isinstance(error, ConfigurationError | HistoryDataError):
        return refused(str(error))
    lacks_answer = (
        is_connection_loss(error)
        or isinstance(error, RequestTimeoutError | TransactionInDoubtError | HistoryUnavailableError)
        or (isinstance(error, SendError) and bool(error.in_doubt))
    )
    return ActionResult("unknown" if lacks_answer else "refused", str(error))
