"""`Router` declares triggers without a worker."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Unpack

from jmsclient.clock import Duration
from jmsclient.destination import Destination
from jmsclient.errors import ConfigurationError
from jmsclient.trigger.declaration.joins import Activation, JoinKind
from jmsclient.trigger.middleware import Middleware, checked_middleware
from jmsclient.worker.definition import TriggerSettings
from jmsclient.worker.registry import Function, TriggerRegistry


class Router:
    """Declares triggers without a worker. Add them to a worker, or to another router, with `include`. Not thread-safe.

    Args:
        middleware: Runs for all of the router's triggers, inside the worker's middleware and outside the trigger's.
    """

    def __init__(self, *, middleware: Sequence[Middleware] = ()) -> None:
        self._registry = TriggerRegistry(checked_middleware(middleware))

    def __repr__(self) -> str:
        return f"<Router triggers={list(self._registry.definitions)}>"

    def trigger(self, destination: str | Destination, **settings: Unpack[TriggerSettings]) -> Callable[[Function], Function]:
        """Declare the decorated function as the handler of a destination's messages, as `Worker.trigger` does.

        Args:
            destination: A queue name, a URI or a destination.
            **settings: `Worker.trigger` explains the usual ones, and `TriggerSettings` has all.

        Returns:
            A decorator that returns the function unchanged.

        Raises:
            ConfigurationError: The destination or the function's annotations are invalid.
            IllegalStateError: A worker that includes this router is running.
        """
        return self._registry.trigger(destination, settings)

    def join(
        self,
        destinations: Sequence[str | Destination],
        kind: JoinKind,
        activation: Activation,
        expires: Duration = 86400.0,
        **settings: Unpack[TriggerSettings],
    ) -> Callable[[Function], Function]:
        """Declare the decorated function as the handler of messages from several destinations, as `Worker.join` does.

        Args:
            destinations: The destinations to consume from.
            kind: "or", "and" or "xor".
            activation: The property that holds the activation id, or a function of the message.
            expires: Seconds from a set's first message until it expires.
            **settings: See `TriggerSettings`.

        Returns:
            A decorator that returns the function unchanged.

        Raises:
            ConfigurationError: An argument is invalid.
            IllegalStateError: A worker that includes this router is running.
        """
        return self._registry.join(destinations, kind, activation, expires, settings)

    def include(self, router: Router) -> None:
        """Add another router's triggers, including those that it declares later.

        Args:
            router: The router to add. Its triggers keep their names, and therefore their history entries.

        Raises:
            ConfigurationError: A trigger's name is taken, or the router is already included. No trigger is added.
            IllegalStateError: A worker that includes this router is running.
        """
        self._registry.include(registry_of(router))


def registry_of(router: Router) -> TriggerRegistry:
    """Return the router's trigger registry. Raises ConfigurationError if the argument is not a `Router`."""
    if not isinstance(router, Router):
        raise ConfigurationError(f"include() takes a Router, not a {type(router).__name__}")
    return router._registry
