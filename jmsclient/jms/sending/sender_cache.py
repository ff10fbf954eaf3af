"""Keeps a bounded number of senders open on a transport session."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Sender, TransportSession

MAX_SENDERS = 64
"""Handlers that reply may name a new destination for every message."""


class SenderCache:
    """Opens senders on first use and closes the least recently used. `timeout` limits each request. One thread at a time."""

    def __init__(self, session: TransportSession, clock: Clock, timeout: float = 30.0) -> None:
        self._session = session
        self._clock = clock
        self._timeout = timeout
        self._senders: dict[str, Sender] = {}  # the least recently used first

    def sender(self, destination: Destination) -> Sender:
        """Return the destination's sender, which stays open at least until the next call."""
        sender = self._senders.pop(destination.route, None)
        if sender is None:
            deadline = self._clock.deadline(self._timeout)
            if len(self._senders) >= MAX_SENDERS:
                with suppress(JmsClientError):
                    self._senders.pop(next(iter(self._senders))).close(deadline)
            sender = self._session.open_sender(destination, deadline)
        self._senders[destination.route] = sender
        return sender

    def send(self, destination: Destination, contents: Sequence[PlainContent], deadline: float | None = None) -> None:
        """Send and wait for the confirmation. `deadline` replaces the timeout of the wait for room. Raises like `Sender.send`."""
        deadline = self._clock.deadline(self._timeout) if deadline is None else deadline
        self.sender(destination).send(contents, room_deadline=deadline, confirm_timeout=self._timeout)

    def close(self) -> None:
        """Close the session and its senders. Errors are ignored, because every send has already reported its result."""
        with suppress(JmsClientError):
            self._session.close(self._clock.deadline(self._timeout))
