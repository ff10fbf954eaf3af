"""The connections, sessions and threads that all triggers and outbox relays of a worker send with. Rules: TR-86."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable

from cachetools import TTLCache

from jmsclient.clock import Clock
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.destination import Destination
from jmsclient.jms.sending.shared_sessions import SharedSessions
from jmsclient.transport.contract import Transport
from jmsclient.transport.pool import ConnectionPool

THREAD_IDLE_TIMEOUT = 2.0
JOIN_TIMEOUT = 0.5
MAX_DESTINATIONS = 10_000
MEMORY_SECONDS = 600.0


class RecentRefusals:
    """The set of destinations that refused a message within `MEMORY_SECONDS`, and may do so again (TR-78). Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._lock = threading.Lock()
        self._addresses: TTLCache[str, None] = TTLCache(MAX_DESTINATIONS, MEMORY_SECONDS, clock.monotonic)

    def add(self, destination: Destination) -> None:
        with self._lock:
            self._addresses[destination.address] = None

    def __contains__(self, destination: Destination) -> bool:
        with self._lock:
            return destination.address in self._addresses


class SendResources:
    """Provides sessions and threads on demand, and releases them when they are unused. Thread-safe."""

    def __init__(self, transport: Transport, clock: Clock) -> None:
        self.connections = transport if isinstance(transport, ConnectionPool) else ConnectionPool(transport, clock)
        self.sessions = SharedSessions(self.connections, clock)
        self.refusals = RecentRefusals(clock)
        # The threads are unlimited, so that a blocked send delays no other. Each trigger and relay limits its own.
        self._threads = ThreadPool("jmsclient-sending", math.inf, idle_timeout=THREAD_IDLE_TIMEOUT)

    def run(self, work: Callable[[], None], thread_name: str) -> None:
        """Start `work` on a free thread, which takes this name so that logs and stack dumps show whose work it does."""

        def named_work() -> None:
            if (thread := threading.current_thread()).name != thread_name:
                thread.name = thread_name
            work()

        self._threads.submit(named_work)

    def close(self) -> None:
        """Close the sessions and end the threads, but leave the connections open. Idempotent."""
        self.sessions.close()
        self._threads.shutdown(JOIN_TIMEOUT)
