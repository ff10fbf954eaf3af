"""Binds `on_duplicate`, which runs in the handler's place: on its thread or event loop, and in its transaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from jmsclient.history.commands import Status
from jmsclient.message import Message
from jmsclient.trigger.declaration.binding import (
    is_async,
    takes_async_session,
    takes_blocking_session,
    takes_transaction,
    wraps_async,
)
from jmsclient.trigger.delivery import Delivery


def call_by_status(handler: Callable[..., Any], on_duplicate: Callable[..., Any], message: Message, delivery: Delivery) -> Any:
    """Call one of two bound functions."""
    return (on_duplicate if delivery.status is Status.DUPLICATE else handler)(message, delivery)


def mismatch(handler: Callable[..., Any], function: Callable[..., Any]) -> str | None:
    """Return why `function` cannot run in the handler's place, or None. A decorated async handler suits every kind of function."""
    if not wraps_async(handler) and (is_async(function) != is_async(handler) or wraps_async(function)):
        return "and the handler must both be plain functions, or both `async def`, including their decorators"
    if takes_transaction(function) and not takes_transaction(handler):
        return "can take a database transaction only if the handler takes one"
    takes_other_session = any(takes(function) and not takes(handler) for takes in (takes_async_session, takes_blocking_session))
    if takes_other_session and (is_async(function) or wraps_async(function)):
        return "is async, so it can take a session only if the handler takes the same kind"
    return None
