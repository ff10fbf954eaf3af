"""What a session, and all that it makes, know of their connection.

A connection is the one that fills this in; whoever is below it sees no more. Thread-safe: what is read here may change at any time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.options import ConnectionOptions
from jmsclient.prefetch.buffer import BufferCounters
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Transport


class Context(ABC):
    """See the module. `Connection` is one."""

    clock: Clock
    background: BackgroundExecutor
    """Does what nothing may interrupt, one thing after the other."""
    transport: Transport
    options: ConnectionOptions
    destination_settings = DestinationSettings()
    message_ids: MessageIds
    request_timeout: float
    """Seconds that the provider may take for an answer."""
    default_send_timeout: float
    """Seconds that a send waits for room, where its producer does not say."""
    started: bool
    """Whether message delivery is started."""
    failure: JmsClientError | None
    """Why the connection has failed for good; None: it has not."""

    @property
    def capabilities(self) -> Capabilities:
        """The current broker's features. They may change after a failover."""
        return self.transport.capabilities

    @property
    @abstractmethod
    def client_id(self) -> str | None:
        """What names this client to the provider, for durable subscriptions; None without."""

    @abstractmethod
    def consumer_closed(self, address: str, counters: BufferCounters) -> None:
        """A consumer of that destination has ended; what it counted is kept. In the background."""

    @abstractmethod
    def session_closed(self, session: object) -> None:
        """A session has ended, and is forgotten. In the background."""

    @abstractmethod
    def delete_temporary(self, destination: Destination) -> None:
        """What `destination.delete()` does, where a session of this connection made it."""
