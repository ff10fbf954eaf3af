"""Pairs a blocking and an async psycopg connection on one libpq connection.

An async handler uses the async twin on its event loop. The history uses the blocking twin on a thread, before and after the
handler, and to keep the transaction alive. The blocking twin's lock admits one of them at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from jmsclient.errors import IllegalStateError
from jmsclient.history.sql.drivers import USED_AFTER_RETURN_TEXT

LOCK_POLL_INTERVAL = 0.002
"""The seconds between a handler's attempts to get the connection while the history pings it."""


def blocking_twin(connection: psycopg.AsyncConnection[Any]) -> psycopg.Connection[Any]:
    """Return a blocking connection that begins transactions as `connection` is set up to."""
    twin: psycopg.Connection[Any] = _twin(connection, psycopg.Connection)
    twin.prepare_threshold = None
    twin.isolation_level, twin.read_only, twin.deferrable = connection.isolation_level, connection.read_only, connection.deferrable
    return twin


def async_twin(connection: psycopg.Connection[Any]) -> psycopg.AsyncConnection[Any]:
    """Return an async connection with the settings and the prepared statements of `connection`."""
    twin: psycopg.AsyncConnection[Any] = _twin(connection, psycopg.AsyncConnection)
    twin._adapters, twin._prepared, twin._notice_handlers = connection.adapters, connection._prepared, connection._notice_handlers
    return twin


@contextmanager
def shared(blocking: psycopg.Connection[Any], twin: psycopg.AsyncConnection[Any]) -> Iterator[None]:
    """Let a handler use the async `twin` during the block. Afterwards, the twin refuses statements until `unshare` is called."""
    in_use = True

    async def wait(steps: Any, *arguments: Any, **options: Any) -> Any:
        while not blocking.lock.acquire(blocking=False):
            await asyncio.sleep(LOCK_POLL_INTERVAL)
        try:
            if not in_use:
                raise IllegalStateError(USED_AFTER_RETURN_TEXT)
            if track := vars(blocking).get("track"):  # set by the transaction's monitor
                steps = track(steps)
            return await psycopg.AsyncConnection.wait(twin, steps, *arguments, **options)
        finally:
            blocking.lock.release()

    vars(twin)["wait"] = wait
    try:
        yield
    finally:
        in_use = False
        with blocking.lock:  # a task of the handler may still be in a statement
            blocking._closed |= twin._closed  # a connection that the handler has closed does not count as lost


def unshare(twin: psycopg.AsyncConnection[Any]) -> None:
    """Make the async twin an ordinary connection again."""
    vars(twin).pop("wait", None)


def _twin(connection: Any, twin_class: Any) -> Any:
    pgconn = connection.pgconn
    handlers = pgconn.notice_handler, pgconn.notify_handler
    twin = twin_class(pgconn)
    pgconn.notice_handler, pgconn.notify_handler = handlers
    twin._pool = None  # psycopg then does not warn that the twin was never closed
    return twin
