"""The connections and transactions of `SqlHistory`, from a SQLAlchemy Engine."""

from __future__ import annotations

import contextlib
import sys
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import DatabaseDisconnectedError, connect_error
from jmsclient.history.sql.databases import DIALECTS, DRIVERS
from jmsclient.history.sql.dialect import dialect_named
from jmsclient.history.sql.drivers import Driver, driver_class, driver_of
from jmsclient.history.sql.sources import SqlSource
from jmsclient.history.sql.watchdog import Watchdog

_WAS_AUTOCOMMIT = "jmsclient_was_autocommit"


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

    def _take(self, *, for_handler: bool, has_waited: bool) -> Driver:
        driver = self._check_out_in_time() if self._has_server else self._open()
        driver.may_commit = not for_handler or driver.package == "psycopg"
        return driver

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

    def _open(self) -> Driver:
        try:
            connection = self._engine.connect()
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
