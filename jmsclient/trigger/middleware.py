"""The protocol for code that runs around handler calls and their outgoing messages."""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from dataclasses import dataclass

from jmsclient.destination import Destination
from jmsclient.errors import ConfigurationError
from jmsclient.message import Message
from jmsclient.trigger.delivery import PendingMessage


@dataclass(frozen=True, kw_only=True, slots=True)
class HandlerCall:
    """One call of a handler. Each retry is a new call."""

    trigger: str
    destination: Destination
    messages: Sequence[Message]
    """One message, or all messages of a batch or join."""
    attempt: int
    """1 for the first run. For a batch, the highest attempt of its messages."""
    is_async: bool
    """Whether the call runs on an event loop, where middleware must not block."""


class Middleware:
    """Base class for middleware. Override either method, usually with `@contextmanager`.

    One instance serves concurrent calls, so keep per-call state in local or context variables.
    """

    def around_handler(self, call: HandlerCall) -> AbstractContextManager[object] | AbstractAsyncContextManager[object]:
        """Wrap a handler call, its sends and its commit, on the handler's thread or in its task.

        The block sees the handler's exception and may replace it. Suppressing it completes the message without its sends.

        Args:
            call: The call that is about to start.

        Returns:
            A context manager. It may be asynchronous if the handler is.
        """
        return nullcontext()

    def around_send(self, outgoing: PendingMessage) -> AbstractContextManager[object]:
        """Wrap the preparation of a message from `Delivery.send`, inside `around_handler`. Must not block.

        The call's messages are sent after the last such block, unless one raises. The block cannot suppress an error.

        Args:
            outgoing: Has the `destination`, and a `message` that may be changed before the block starts.

        Returns:
            A context manager.
        """
        return nullcontext()


def checked_middleware(middleware: object) -> tuple[Middleware, ...]:
    """Return the `middleware` setting as a tuple. Raises ConfigurationError if it is invalid."""
    if not isinstance(middleware, list | tuple) or not all(isinstance(layer, Middleware) for layer in middleware):
        raise ConfigurationError(f"middleware={middleware!r}: expected a list of instances of Middleware subclasses")
    for layer in middleware:
        name = type(layer).__name__
        if is_async_hook(layer.around_send):
            raise ConfigurationError(f"middleware {name}: around_send cannot be async; use a plain function with @contextmanager")
        for hook in (layer.around_handler, layer.around_send):
            if inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook) or inspect.iscoroutinefunction(hook):
                decorator = "@asynccontextmanager" if is_async_hook(hook) else "@contextmanager"
                raise ConfigurationError(f"middleware {name}: {hook.__name__} must return a context manager; use {decorator}")
    return tuple(middleware)


def is_async_hook(hook: object) -> bool:
    """Return whether a middleware method was written with `async def`."""
    inner = inspect.unwrap(hook) if callable(hook) else hook
    return inspect.isasyncgenfunction(inner) or inspect.iscoroutinefunction(inner)
