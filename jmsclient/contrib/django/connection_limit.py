"""Makes async handlers wait for database connections. Each call has its own connection, so a burst could exhaust the server."""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import Any

from django import db

from jmsclient.clock import monotonic
from jmsclient.events import emit
from jmsclient.history.failures import is_exhausted

MAX_CONNECTED_CALLS = 20
"""The maximum number of a worker's async handler calls that hold connections. Pooled connections use the pool's limit instead."""
RETRY_INTERVAL = 0.5
SHORTAGE_LOG_GAP = 60.0
"""The seconds that must pass without a refused connection before the next refusal is logged."""


class ConnectionLimit:
    """The limit on database connections that a worker's async handler calls share. Thread-safe."""

    def __init__(self) -> None:
        self.slots = threading.Semaphore(MAX_CONNECTED_CALLS)
        self._lock = threading.Lock()  # guards _shortage_over_at
        self._shortage_over_at = 0.0

    def report_exhausted(self, alias: str, error: Exception) -> None:
        """Log that a database has no free connection, once per shortage."""
        with self._lock:
            now = monotonic()
            is_new, self._shortage_over_at = now >= self._shortage_over_at, now + SHORTAGE_LOG_GAP
        if is_new:
            text = f"database {alias!r} has no free connection, so async handlers wait: {error}"
            emit("django", "connections_exhausted", text, level=logging.WARNING, database=alias)


class CallConnections:
    """The database connections of one async handler call.

    The call takes one slot of the `ConnectionLimit` for all of its databases, so that two calls cannot deadlock over slots.
    `pings` is entered on the call's ORM thread, and checks the connections that it takes from a pool.
    """

    def __init__(self, limit: ConnectionLimit, pings: AbstractContextManager[None]) -> None:
        self._limit = limit
        self._pings = pings
        self._installed = ExitStack()
        self._has_slot = False
        self._ended = threading.Event()

    def install(self) -> None:
        """Make this thread's connection attempts wait for a free connection instead of failing. Call this on the ORM thread."""
        self._installed.enter_context(self._pings)
        for connection in db.connections.all():
            connection.get_new_connection = partial(self._connect, connection, connection.get_new_connection)

    def end(self) -> None:
        """Fail any query that is waiting for a connection, because the handler has returned or was cancelled. Thread-safe."""
        self._ended.set()

    def close(self) -> None:
        """Close the connections and free the slot. Call this on the ORM thread of the handler call."""
        try:
            db.connections.close_all()
        finally:
            self._installed.close()
            for connection in db.connections.all():
                vars(connection).pop("get_new_connection", None)
            if self._has_slot:
                self._has_slot = False
                self._limit.slots.release()

    def _connect(self, connection: Any, connect: Callable[[Any], Any], parameters: Any) -> Any:
        pooled = connection.settings_dict["OPTIONS"].get("pool")
        while not self._ended.is_set():
            if not (pooled or self._has_slot):
                self._has_slot = self._limit.slots.acquire(timeout=RETRY_INTERVAL)
                continue
            try:
                return connect(parameters)
            except connection.Database.OperationalError as error:
                if not is_exhausted(error):
                    raise
                self._limit.report_exhausted(connection.alias, error)
            self._ended.wait(RETRY_INTERVAL * random.random())  # noqa: S311  # jitter
        raise db.OperationalError(f"database {connection.alias!r}: the handler call ended before it got a connection")
