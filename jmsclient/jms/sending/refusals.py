"""Remembers the destinations that have recently refused a message, because they may do so again. Rules: TR-78."""

from __future__ import annotations

import threading

from cachetools import TTLCache

from jmsclient.clock import Clock
from jmsclient.destination import Destination

MAX_DESTINATIONS = 10_000
MEMORY_SECONDS = 600.0


class RecentRefusals:
    """The set of destinations that refused a message within `MEMORY_SECONDS`. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._lock = threading.Lock()
        self._addresses: TTLCache[str, None] = TTLCache(MAX_DESTINATIONS, MEMORY_SECONDS, clock.monotonic)

    def add(self, destination: Destination) -> None:
        with self._lock:
            self._addresses[destination.address] = None

    def __contains__(self, destination: Destination) -> bool:
        with self._lock:
            return destination.address in self._addresses
