"""Keeps a bounded number of senders open on a session."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Generic, TypeVar

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Sender, TransportSession

S = TypeVar("S")
MAX_SENDERS = 200
"""The maximum number of open senders per session. A limit is needed because each reply may go to a new destination.

By default, RabbitMQ allows a session 256 links, and IBM MQ as many handles.
"""


class OpenSenders(Generic[S]):
    """Holds a sender or producer for up to `MAX_SENDERS` destinations. Not thread-safe.

    A further destination replaces a random one. Replacing the least recently used would reopen a sender at every send of a program
    that sends to slightly more destinations in turn.
    """

    def __init__(self) -> None:
        self._by_route: dict[str, S] = {}

    def __len__(self) -> int:
        return len(self._by_route)

    def __contains__(self, destination: Destination) -> bool:
        return destination.route in self._by_route

    def get(self, destination: Destination, open_sender: Callable[[Destination, S | None], S]) -> S:
        """Return the destination's sender, and call `open_sender` if none is cached.

        `open_sender` receives the destination and the evicted sender, if any. It must close the evicted sender.
        """
        route = destination.route
        sender = self._by_route.get(route)
        if sender is None:
            is_full = len(self._by_route) >= MAX_SENDERS
            evicted = self._by_route.pop(random.choice([*self._by_route])) if is_full else None  # noqa: S311  # not for security
            sender = self._by_route[route] = open_sender(destination, evicted)
        return sender

    def remove(self, destination: Destination) -> None:
        """Remove the destination's sender without closing it."""
        del self._by_route[destination.route]


class SenderCache:
    """A transport session and its cached senders. `timeout` limits each request to the broker. Not thread-safe."""

    def __init__(self, session: TransportSession, clock: Clock, timeout: float = 30.0) -> None:
        self._session = session
        self._clock = clock
        self._timeout = timeout
        self._senders = OpenSenders[Sender]()

    @property
    def is_full(self) -> bool:
        """Whether a sender for another destination would replace an open one."""
        return len(self._senders) >= MAX_SENDERS

    def has_sender(self, destination: Destination) -> bool:
        """Return whether the destination's sender is open."""
        return destination in self._senders

    def sender(self, destination: Destination, timeout: float | None = None) -> Sender:
        """Return the destination's sender, which stays open at least until the next call. `timeout` limits opening it."""
        return self._senders.get(destination, partial(self._open_sender, timeout=timeout))

    def _open_sender(self, destination: Destination, evicted: Sender | None, timeout: float | None = None) -> Sender:
        deadline = self._clock.deadline(timeout or self._timeout)
        if evicted is not None:
            with suppress(JmsClientError):
                evicted.close(deadline)
        return self._session.open_sender(destination, deadline)

    def send(self, destination: Destination, contents: Sequence[PlainContent], deadline: float | None = None) -> None:
        """Send messages and wait for the confirmation. Raises as `Sender.send` does.

        `deadline`, if given, limits the wait for quota or credit instead of the cache's timeout.
        """
        deadline = self._clock.deadline(self._timeout) if deadline is None else deadline
        sender = self._senders.get(destination, self._open_sender)
        sender.send(contents, room_deadline=deadline, confirm_timeout=self._timeout)

    def close(self) -> None:
        """Close the session and its senders. Errors are ignored, because every send has already reported its result."""
        with suppress(JmsClientError):
            self._session.close(self._clock.deadline(self._timeout))
