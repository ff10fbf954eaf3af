"""Lets a worker wait beside the program whose subscription it adopts, by taking their client id only when a trigger needs it."""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient.clock import Clock
from jmsclient.transport.contract import Transport
from jmsclient.transport.pool import ConnectionPool
from jmsclient.trigger.running import RunningTrigger


class LateClientIdPool(ConnectionPool):
    """Starts with a connection that has no client id. After `identify`, new sessions use one that has it."""

    def __init__(self, first: Transport, clock: Clock, connect_with_id: Callable[[], Transport]) -> None:
        super().__init__(first, clock)
        self._anonymous = first
        self._connect_with_id = connect_with_id
        self._identifying = threading.Lock()

    def identify(self) -> None:
        """Connect with the client id, once. Raises JmsClientError while another program has it."""
        with self._identifying:
            if self._first is self._anonymous and not self._closed:
                self._first = self._connect_with_id()
                self._connections = (self._first, self._anonymous)

    def close(self, deadline: float | None) -> None:
        with self._identifying:
            super().close(deadline)


class SubscribingTrigger(RunningTrigger):
    """A trigger with a durable subscription, which needs the worker's client id."""

    def enable(self, actor: str = "application") -> None:
        if isinstance(self.transport, LateClientIdPool):
            self.transport.identify()
        super().enable(actor)
