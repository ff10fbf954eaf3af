"""Gives an async handler a psycopg `AsyncConnection` on the libpq connection of a blocking one.

A `postgresql://` history works without SQLAlchemy and greenlet, so its code cannot run on an event loop. It begins and ends the
transaction on a thread, and the handler uses the twin in between.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, cast

import psycopg

from jmsclient.errors import IllegalStateError
from jmsclient.history.sql.drivers import USED_AFTER_RETURN_TEXT, Driver, require

_LOOP_CHECK_INTERVAL = 0.5
require("psycopg", "AsyncConnection(pgconn)", "pgconn" in inspect.signature(psycopg.AsyncConnection.__init__).parameters)


class _Twin(psycopg.AsyncConnection[Any]):
    """An async connection that reports to the `Driver` of its blocking twin, and refuses statements once it is revoked."""

    def __init__(self, driver: Driver, tracked: Callable[[Any], Any]) -> None:
        # The constructor would redirect the notices of the connection that it is given, which belong to the blocking twin.
        super().__init__(cast("Any", SimpleNamespace()))
        self.pgconn = driver.raw.pgconn
        self.prepare_threshold = None  # the names would collide with those of an earlier twin
        self.is_revoked = False
        self.is_idle = threading.Event()
        self.is_idle.set()
        self.loop: asyncio.AbstractEventLoop | None = None
        self._driver, self._tracked = driver, tracked

    def __del__(self) -> None:  # type: ignore[override]
        """Do not warn that the connection is still open."""

    async def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        self.loop = asyncio.get_running_loop()
        self.is_idle.clear()  # clear before checking, because another thread revokes and then waits
        try:
            if self.is_revoked:
                raise IllegalStateError(USED_AFTER_RETURN_TEXT)
            return await super().wait(self._tracked(gen), *arguments, **options)
        finally:
            self.is_idle.set()

    async def commit(self) -> None:
        self._driver.record_call("commit")
        await super().commit()

    async def rollback(self) -> None:
        self._driver.record_call("rollback")
        await super().rollback()

    async def close(self) -> None:
        if not self.is_revoked:
            self._driver.raw.close()  # does not block, and keeps the connection from counting as lost


@contextmanager
def async_twin(driver: Driver, tracked: Callable[[Any], Any]) -> Iterator[psycopg.AsyncConnection[Any]]:
    """Lend the twin for the block. `tracked` wraps each of its I/O generators."""
    twin = _Twin(driver, tracked)
    try:
        yield twin
    finally:
        twin.is_revoked = True
        while not twin.is_idle.wait(_LOOP_CHECK_INTERVAL) and not (twin.loop and twin.loop.is_closed()):
            pass  # a task of the handler is still in a statement
