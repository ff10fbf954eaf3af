"""Keeps the connections of a history's own transactions apart from a SQLAlchemy Engine's pool.

A handler may hold one of the engine's connections while it waits for the history, as in a step, so the history must never wait for
that pool. Each of its connections has a copy of the pool instead, which applies the engine's settings and listeners.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from jmsclient.history.sql.drivers import inherited
from jmsclient.history.sql.sources import IDLE_TIMEOUT
from jmsclient.history.sql.watchdog import Watchdog
from jmsclient.system.fork import disown_after_fork


class OwnPools:
    """Lends copies of an engine's pool, each to one transaction at a time, and closes those that stay idle. Thread-safe.

    While `keeps_one` returns true, the last idle copy stays open.
    """

    def __init__(self, engine: Any, watchdog: Watchdog, keeps_one: Callable[[], bool]) -> None:
        self._engine = engine
        self._watchdog = watchdog
        self._keeps_one = keeps_one
        self._idle: dict[Any, int] = {}
        """The idle copies, each with the timer that closes it. The newest is reused, so that spare ones expire."""
        self.disown()

    def disown(self) -> None:
        """Start without connections. This is also called in a forked child."""
        inherited.extend(self._idle)
        self._idle = {}
        disown_after_fork(self)

    def take(self) -> Any:
        """Return a pool that has no connection checked out."""
        return self._take_idle() or self._engine.pool.recreate()

    def keep(self, pool: Any) -> None:
        """Take back a pool whose connection has been returned to it."""
        self._idle[pool] = self._watchdog.after(IDLE_TIMEOUT, partial(self._expire, pool))

    def close_idle(self) -> None:
        while (pool := self._take_idle()) is not None:
            pool.dispose()

    def _take_idle(self) -> Any:
        try:
            pool, timer = self._idle.popitem()
        except KeyError:
            return None
        self._watchdog.cancel(timer)
        return pool

    def _expire(self, pool: Any) -> None:
        if self._idle.pop(pool, None) is None:
            return
        if self._keeps_one() and not self._idle:
            self.keep(pool)
        else:
            pool.dispose()
