"""The connections and transactions of `SqlHistory`, from a SQLAlchemy Engine."""

from __future__ import annotations

import contextlib
import sys
from functools import partial
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import ConnectionsExhaustedError, DatabaseDisconnectedError, connect_error
from jmsclient.history.sql.databases import DIALECTS, DRIVERS
from jmsclient.history.sql.dialect import dialect_named
from jmsclient.history.sql.drivers import Driver, driver_class, driver_of
from jmsclient.history.sql.sources import SqlSource
from jmsclient.history.sql.watchdog import Watchdog

_WAS_AUTOCOMMIT = "jmsclient_was_autocommit"
_IS_BESIDE_POOL = "jmsclient_is_beside_pool"


class EngineSource(SqlSource):
    """Takes connections from the pool of a SQLAlchemy Engine."""

    styles = ("plain", "Session")

    def __init__(self, engine: Any, watchdog: Watchdog, limit: float) -> None:
        if getattr(engine.dialect, "is_async", False):
            raise ConfigurationError(f"SqlHistory: {engine.dialect.driver} is used asynchronously here; pass an AsyncEngine")
        super().__init__(watchdog, limit)
        self._engine = engine
        self._has_server = engine.dialect.name not in DIALECTS or dialect_named(engine.dialect.name).has_server
        self._attempts: set[object] = set()
        self._connection_class: type | None = None
        """The class of the engine's connections. It is set once handlers have filled the pool while the history waited."""

    def _take(self, *, for_handler: bool, has_waited: bool) -> Driver:
        check_out = self._check_out_in_time if for_handler else self._check_out_for_history
        driver = check_out() if self._has_server else self._open()
        driver.may_commit = not for_handler or driver.package == "psycopg"
        return driver

    def _check_out_for_history(self) -> Driver:
        """Connect beside the pool if handlers can fill it, because a handler may wait for the history, as in a step."""
        if self._connection_class is None or self._engine.pool.checkedin():
            try:
                return self._check_out_in_time()
            except (DatabaseDisconnectedError, ConnectionsExhaustedError):
                pool, held = self._engine.pool, list(self._handler_connections)
                if not (held and hasattr(pool, "checkedout") and len(held) >= pool.checkedout() >= pool.size()):
                    raise
                self._connection_class = type(held[0].connection)
        return self._open_in_time(partial(self._open, beside_pool=True))

    def _connect_beside_pool(self) -> Any:
        assert self._connection_class is not None
        connection = self._connection_class(self._engine, self._engine.pool.recreate().connect())
        connection.info[_IS_BESIDE_POOL] = True
        return connection

    def _check_out_in_time(self) -> Driver:
        """Open a connection with a timeout, and replace the engine's pool if the attempt hangs.

        An attempt that times out although the pool had a free slot is stuck in `connect` or `pool_pre_ping`. It would occupy that
        slot for minutes.
        """
        self._attempts.add(attempt := object())
        pool = self._engine.pool
        slots_needed = pool.checkedout() + len(self._attempts) if hasattr(pool, "checkedout") else None
        try:
            return self._open_in_time(self._open)
        except DatabaseDisconnectedError:
            if slots_needed is not None and slots_needed <= max(pool.size(), pool.checkedout()) and self._engine.pool is pool:
                self._engine.dispose()
            raise
        finally:
            self._attempts.discard(attempt)

    def _open(self, *, beside_pool: bool = False) -> Driver:
        try:
            connection = self._connect_beside_pool() if beside_pool else self._engine.connect()
        except Exception as error:  # noqa: BLE001  # the application's creator or event listeners may raise any error
            raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            if not (hasattr(connection, "commit") and hasattr(connection.connection, "driver_connection")):
                version = sys.modules["sqlalchemy"].__version__
                raise ConfigurationError(
                    f"SqlHistory: an Engine of SQLAlchemy {version} needs version 2.0, or 1.4.24 and create_engine(…, future=True)"
                )
            if driver_class(connection.connection.driver_connection.__class__) is None:
                raise ConfigurationError(f"SqlHistory: an Engine must use one of {', '.join(DRIVERS)}, not {self._engine.driver}")
            (driver := driver_of(connection)).check()
            on_failure.pop_all()
        return driver

    def _begin(self, driver: Driver) -> None:
        # With autocommit, SQLAlchemy would begin no transaction, and locks would be released at once.
        if driver.autocommit:
            driver.connection.info[_WAS_AUTOCOMMIT] = True
            driver.set_autocommit(False)
        driver.connection.begin()

    def _roll_back(self, driver: Driver, error: BaseException) -> None:
        if not driver.connection.closed:  # if the handler has returned the connection to the engine, another thread may be using it
            super()._roll_back(driver, error)

    def _release(self, driver: Driver, *, failed: bool, reusable: bool) -> None:
        # If the connection was lost, SQLAlchemy's rollback has already invalidated the whole pool.
        if failed and driver.has_server and (driver.is_closed or not reusable):
            driver.connection.invalidate()
        with contextlib.suppress(*driver.errors), contextlib.closing(driver.connection) as connection:
            if not connection.invalidated:
                if driver.is_committed and driver.package == "psycopg" and not driver.has_commit_listeners:
                    connection.commit()  # sends nothing, but SQLAlchemy would otherwise report a rollback
                driver.restore_settings()
                if connection.info.pop(_WAS_AUTOCOMMIT, False):
                    driver.set_autocommit(True)
                if connection.info.pop(_IS_BESIDE_POOL, False):
                    connection.detach()  # so that closing it ends its session
