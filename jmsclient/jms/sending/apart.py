"""Sends a large message that keeps meeting lost connections on a connection of its own, so that it cannot cut off the worker.

The outbox and the dead letters each count their messages' losses. Rules: TR-45, TR-82.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.sending.send_errors import is_outage
from jmsclient.jms.sending.shared_sessions import SharedSessions
from jmsclient.transport.pool import ConnectionPool

MAX_SHARED_LOSSES = 2
"""The number of lost connections after which a large message is sent apart. One loss may have another cause."""
APART_INTERVAL = 3.0
"""Seconds between the attempts for such a message. It does not grow, so that work resumes soon after an outage."""
CONNECT_TIMEOUT = 10.0
CLOSE_TIMEOUT = 1.0
ABORT_TIMEOUT = 0.2
LOSS_REPORT_TIMEOUT = 1.0


class _LossReport:
    """The listener of a connection that does not reconnect."""

    def __init__(self, clock: Clock) -> None:
        self.is_reported = False
        self.wakeup = clock.wakeup()

    def lost(self, error: Exception) -> None:
        self.is_reported = True
        self.wakeup.wake()


class OwnConnection:
    """A connection for sending apart. The constructor connects, and raises the errors of `Backend.connect`."""

    def __init__(self, shared: ConnectionPool, clock: Clock, deadline: float | None) -> None:
        self._clock = clock
        self._loss = _LossReport(clock)
        self._transport = shared.open_apart(self._loss, deadline)
        self.sessions = SharedSessions(ConnectionPool(self._transport, clock), clock)

    def open_sender(self, destination: Destination) -> bool:
        """Open the sender ahead of the attempt. Return False if this connection is unusable."""
        has_session = False
        try:
            with self.sessions.borrow(self, destination, self._clock.monotonic(), open_timeout=CONNECT_TIMEOUT) as session:
                has_session = True
                session.senders.sender(destination, CONNECT_TIMEOUT)
        except JmsClientError as error:
            return has_session and not is_outage(error)  # the attempt meets the destination's refusal again, and handles it
        return True

    def has_ended(self) -> bool:
        """Wait briefly for the backend to report a lost connection. Its error is the same if it has lost only a sender."""
        if not self._loss.is_reported:
            self._loss.wakeup.wait(LOSS_REPORT_TIMEOUT)
        return self._loss.is_reported

    def close(self, timeout: float) -> None:
        self._loss.wakeup.wake()  # no loss is reported after a close
        with suppress(JmsClientError):
            self._transport.close(self._clock.deadline(timeout))


class OwnConnections:
    """Opens the connections on which one relay or publisher sends apart. Thread-safe."""

    def __init__(self, shared: ConnectionPool, clock: Clock) -> None:
        self.is_closed = False
        self._shared = shared
        self._clock = clock
        self._lock = threading.Lock()  # guards `is_closed` and `_open`
        self._open: set[OwnConnection] = set()

    @contextmanager
    def connect(self, destination: Destination) -> Iterator[OwnConnection | None]:
        """Provide a connection with an open sender for the duration of the block, or None if none opens."""
        try:
            connection = OwnConnection(self._shared, self._clock, self._clock.deadline(CONNECT_TIMEOUT))
        except JmsClientError:
            connection = None
        if connection is None:
            yield None
            return
        with self._lock:
            self._open.add(connection)
        try:
            yield connection if not self.is_closed and connection.open_sender(destination) else None
        finally:
            with self._lock:
                self._open.discard(connection)
            connection.close(CLOSE_TIMEOUT)

    def close(self) -> None:
        """End the attempts in progress. Idempotent."""
        with self._lock:
            self.is_closed = True
            connections = tuple(self._open)
        for connection in connections:
            connection.close(ABORT_TIMEOUT)
