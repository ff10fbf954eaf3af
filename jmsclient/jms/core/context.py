"""The part of a connection that its sessions, consumers and producers use.

`ConnectionCore` implements this interface. Sessions cannot import that class, because it imports them. Any attribute may change at
any time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import cached_property
from threading import Semaphore

from jmsclient.buffer.buffer import BufferCounters
from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.options import ConnectionOptions
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Transport

MAX_SPARE_SESSIONS = 4


class Context(ABC):
    """The interface through which sessions use their connection. Thread-safe."""

    clock: Clock
    background: BackgroundExecutor
    """The executor for work that a signal handler must not interrupt."""
    transport: Transport
    options: ConnectionOptions
    destination_settings = DestinationSettings()
    message_ids: MessageIds
    request_timeout: float
    """Seconds to wait for each response from the broker."""
    default_send_timeout: float
    """Seconds that a send waits for quota or credit, unless its producer has its own `send_timeout`."""
    started: bool
    """Whether message delivery is started."""
    failure: JmsClientError | None
    """The error with which the connection failed permanently, or None."""
    client_id: str | None
    """The id that identifies the client for durable subscriptions."""

    @property
    def capabilities(self) -> Capabilities:
        """The current broker's features. They may change after a failover."""
        return self.transport.capabilities

    @cached_property
    def read_ahead_warnings(self) -> set[tuple[str, str]]:
        """The addresses and reasons for which a consumer has already logged that a read-ahead setting has no effect."""
        return set()

    @cached_property
    def spare_sessions(self) -> Semaphore:
        """Limits the sessions that are open for a single send, because a broker allows only so many. Get it on the event loop."""
        return Semaphore(MAX_SPARE_SESSIONS)

    @abstractmethod
    def consumer_closed(self, address: str, counters: BufferCounters) -> None:
        """Add a closed consumer's counters to the totals. Call it on the background executor."""

    @abstractmethod
    def session_closed(self, session: object) -> None:
        """Unregister a closed session. Call it on the background executor."""

    @abstractmethod
    def delete_temporary(self, destination: Destination) -> None:
        """Delete a temporary destination that a session of this connection created."""
