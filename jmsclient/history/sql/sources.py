"""The connections and transactions of `SqlHistory`: the part that all sources share, and the source for a connect function."""

from __future__ import annotations

import contextlib
import contextvars
import math
import os
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from concurrent import futures
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.contract import TransactionStyle
from jmsclient.history.failures import (
    ConnectionsExhaustedError,
    DatabaseDisconnectedError,
    causes,
    driver_error,
    is_exhausted,
    is_write_outage,
    mysql_error_number,
    sqlstate,
)
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver, driver_of, history_errors
from jmsclient.history.sql.sqlite.pool import SqlitePool, opens_sqlite
from jmsclient.history.sql.watchdog import TICK, Watchdog

T = TypeVar("T")
IDLE_TIMEOUT = 5.0
"""The seconds after which an unused connection to a server is closed, long before a firewall would drop it."""


def connect_error(error: Exception) -> HistoryUnavailableError:
    """Return the history error for a failed connection attempt.

    Drivers quote a connection string that they cannot parse. If the text may contain such a string, both the text and the cause are
    omitted.
    """
    text = str(driver_error(error))
    is_parse_error = type(error).__name__ == "ProgrammingError" and sqlstate(driver_error(error)) is None
    quotes_input = is_parse_error or any(mark in text for mark in ("=", "@", "://"))
    quotes_input = quotes_input and mysql_error_number(driver_error(error)) is None  # MySQL's errors name user@host
    if quotes_input:
        text = f"{type(error).__name__} (its text may contain a password and is hidden); check the connection string"
    error_class = ConnectionsExhaustedError if is_exhausted(error) else HistoryUnavailableError
    failure = error_class(f"cannot connect to the history's database: {text}")
    failure.__cause__ = None if quotes_input else error
    return failure


def reset_session(connection: Any, watchdog: Watchdog, limit: float) -> bool:
    """Undo what a transaction has changed in a connection's session. If that fails, disconnect it and return False."""
    driver = driver_of(connection)
    if (statement := dialect_of(driver).take_reset(driver)) is None:
        return True
    try:
        with watchdog.limit(driver, limit), history_errors(driver):
            driver.execute(statement)
    except HistoryUnavailableError:
        driver.disconnect()
        return False
    return True


class SqlSource(ABC):
    """Provides connections for transactions. Thread-safe, but a transaction belongs to the thread that began it.

    Connecting, rolling back and a handler's commit each take at most `limit` seconds.
    """

    styles: tuple[TransactionStyle, ...] = ("plain",)
    """The kinds of handler that can use the connections."""
    run_on_loop: Callable[[Callable[[], Any]], Coroutine[Any, Any, Any]] | None = None
    """See `DocumentHistory.run_on_loop`."""

    def __init__(self, watchdog: Watchdog, limit: float) -> None:
        self._watchdog = watchdog
        self._time_limit = limit
        self._process = os.getpid()
        self._connect_threads = _connector_pool()
        self._handler_connections: set[Driver] = set()
        """The connections that handlers are using."""
        self.direct_commits = False
        """Whether the history may send a COMMIT with its own statements, because no framework has to see the commit."""

    @contextmanager
    def transaction(
        self, limit: float | None = None, *, wait: float | None = None, writes: bool = True, flush: bool = True
    ) -> Iterator[Driver]:
        """Lend a connection in a new transaction. Commit at the end of the block, or roll back if it raises.

        Args:
            limit: The time limit in seconds for one of the history's own transactions, whose driver errors become
                HistoryUnavailableError. Pass None for a handler, which may take any time and whose errors propagate.
            wait: Seconds to wait for SQLite's write lock. None uses the connection's setting.
            writes: Whether SQLite takes the write lock at the start.
            flush: If false, SQLite may commit without waiting for the disk.
        """
        driver = self._connect(for_handler=limit is None)
        driver.may_commit = self.direct_commits
        try:
            with self._watchdog.limit(driver, limit or self._time_limit), history_errors(driver):
                self._begin(driver, wait, writes, flush)
                if limit is not None:
                    yield driver
                    if not driver.is_committed:
                        self._commit(driver)
            if limit is None:
                self._handler_connections.add(driver)
                yield driver
                if not driver.is_committed:
                    with self._watchdog.limit(driver, self._time_limit), history_errors(driver):
                        self._commit(driver)
        except BaseException as error:
            self._roll_back(driver, error)
            raise
        finally:
            self._handler_connections.discard(driver)
        if reset_session(driver, self._watchdog, self._time_limit):
            self._release(driver)
        else:
            self._discard(driver, reusable=False)

    def call(self, function: Callable[[], T]) -> T:
        """Call a function that runs one of the history's own transactions, on the thread where its statements are cheapest.

        The function must not block in any other way.
        """
        return function()

    def call_blocking(self, function: Callable[[], T]) -> T:
        """Call a function that may block, without blocking an event loop on which the caller runs."""
        return function()

    def sleep(self, seconds: float) -> None:
        """Sleep without blocking an event loop on which the caller runs."""
        time.sleep(seconds)

    def close(self) -> None:
        """Close the idle connections and stop the threads that open connections."""
        self._connect_threads.shutdown(TICK)

    def _connect(self, *, for_handler: bool) -> Driver:
        """Return a connection. If the server has no free connection, wait within the time limit.

        A call for a handler leaves one idle connection in the pool. Without that connection, the history could not renew the
        handlers' leases while the server has no free connection.
        """
        self._check_process()
        waited = 0.0
        while (driver := self._take(keep_spare=for_handler and bool(self._handler_connections or not waited))) is None:
            try:
                if (driver := self._open_in_time(for_handler=for_handler)) is not None:
                    break
            except ConnectionsExhaustedError:
                if waited >= self._time_limit / 2:
                    raise
                self.sleep(pause := 0.02 + waited * random.random())  # noqa: S311  # jitter
                waited += pause
        return driver

    def _check_process(self) -> None:
        if self._process != os.getpid():
            self._reset_after_fork()

    def _reset_after_fork(self) -> None:
        self._process, self._connect_threads = os.getpid(), _connector_pool()

    def _open_in_time(self, *, for_handler: bool) -> Driver | None:
        """Run `_open` on another thread with a timeout, because the application's function or engine cannot be interrupted."""
        attempt: futures.Future[Driver | None] = futures.Future()
        context = contextvars.copy_context()

        def connect() -> None:
            try:
                attempt.set_result(context.run(self._open))
            except BaseException as error:  # noqa: BLE001  # the future passes the error to the caller
                attempt.set_exception(error)

        self._connect_threads.submit(connect)
        try:
            return attempt.result(self._time_limit)
        except BaseException as error:
            attempt.add_done_callback(self._release_late)
            if isinstance(error, TimeoutError):
                text = f"cannot connect to the history's database: no connection within {self._time_limit:g} s"
                raise DatabaseDisconnectedError(text) from None
            raise

    def _release_late(self, attempt: futures.Future[Driver | None]) -> None:
        if attempt.exception() is None and (driver := attempt.result()) is not None:
            self._release(driver)

    def _commit(self, driver: Driver) -> None:
        driver.commit()

    def _roll_back(self, driver: Driver, error: BaseException) -> None:
        # A rollback would block forever if the handler has left a stream of rows unfinished.
        reusable = not driver.is_streaming
        try:
            if reusable:
                with self._watchdog.limit(driver, self._time_limit):
                    driver.roll_back()
                reusable = reset_session(driver, self._watchdog, self._time_limit)
        finally:
            # After a write outage, a new connection may reach the new primary.
            self._discard(driver, reusable=reusable and not any(map(is_write_outage, causes(error))))

    @abstractmethod
    def _take(self, *, keep_spare: bool) -> Driver | None:
        """Return a connection that is available without contacting a server, or None. `keep_spare` leaves one connection idle."""

    @abstractmethod
    def _open(self) -> Driver | None:
        """Open a connection that another thread can use, or return None if the caller must call `_take` again."""

    @abstractmethod
    def _begin(self, driver: Driver, wait: float | None, writes: bool, flush: bool) -> None: ...

    @abstractmethod
    def _release(self, driver: Driver) -> None:
        """Keep a connection for the next transaction."""

    @abstractmethod
    def _discard(self, driver: Driver, *, reusable: bool) -> None:
        """Dispose of a connection whose transaction has failed."""


def _connector_pool() -> ThreadPool:
    return ThreadPool("jmsclient-history-connect", math.inf)  # unlimited, so that a hanging attempt does not delay the next


class DriverSource(SqlSource):
    """Pools the connections that `connect` opens. Connections to a server move between threads, but the others do not."""

    def __init__(self, connect: Callable[[], Any], watchdog: Watchdog, limit: float) -> None:
        super().__init__(watchdog, limit)
        self.direct_commits = True
        self._connect_function = connect
        self._idle: dict[Any, int] = {}
        """The idle connections to a server, each with the timer that closes it.

        The newest is reused first, so that spare connections expire.
        """
        self._per_thread = SqlitePool()
        self._has_server = not opens_sqlite(connect)
        self._closed = False

    def close(self) -> None:
        self._closed = True
        self._per_thread.close()
        self._close_idle()
        super().close()

    def _reset_after_fork(self) -> None:
        super()._reset_after_fork()
        self._idle = {}  # these connections belong to the parent process

    def _take(self, *, keep_spare: bool) -> Driver | None:
        if not self._has_server:
            connection = self._per_thread.take()
            return self._create_connection() if connection is None else driver_of(connection)
        return None if keep_spare and len(self._idle) < 2 else self._take_idle()

    def _take_idle(self) -> Driver | None:
        try:
            connection, timer = self._idle.popitem()
        except KeyError:
            return None
        self._watchdog.cancel(timer)
        return driver_of(connection)

    def _open(self) -> Driver | None:
        if (driver := self._create_connection()).has_server:
            return driver
        self._close(driver)  # only this thread could use it
        return None

    def _create_connection(self) -> Driver:
        try:
            connection = self._connect_function()
        except Exception as error:  # noqa: BLE001  # the application's function may raise any error
            raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
        driver = driver_of(connection)
        self._has_server = driver.has_server
        try:
            driver.check()
            if driver.has_server:
                with self._watchdog.limit(driver, self._time_limit), history_errors(driver):
                    # The connect function may have run queries, and the isolation level cannot be set in their open transaction.
                    driver.commit()
        except BaseException:
            self._close(driver)
            raise
        return driver

    def _begin(self, driver: Driver, wait: float | None, writes: bool, flush: bool) -> None:
        if driver.has_server and driver.autocommit:
            driver.set_autocommit(False)
        driver.begin(writes=writes, wait=wait, configure=partial(self._per_thread.configure, driver.raw, wait, flush))

    def _release(self, driver: Driver) -> None:
        if driver.has_server:
            self._keep(driver.connection)
            if self._closed:
                self._close_idle()
        elif not self._per_thread.release(driver.connection, reusable=True):
            self._close(driver)

    def _keep(self, connection: Any) -> None:
        self._idle[connection] = self._watchdog.after(IDLE_TIMEOUT, partial(self._expire, connection))

    def _expire(self, connection: Any) -> None:
        if self._idle.pop(connection, None) is None:
            return
        # Keep the last idle connection for lease renewals. If the server is at its connection limit and this connection closed, a
        # waiting handler would take its place.
        if self._handler_connections and not self._idle:
            self._keep(connection)
        else:
            self._close(driver_of(connection))

    def _discard(self, driver: Driver, *, reusable: bool) -> None:
        # After a restart or failover, every idle connection is dead too, and each would fail one more call.
        if driver.is_closed or not reusable:
            self._close_idle()
        if not self._per_thread.release(driver.connection, reusable=False):
            self._close(driver)

    def _close_idle(self) -> None:
        while (driver := self._take_idle()) is not None:
            self._close(driver)

    def _close(self, driver: Driver) -> None:
        with contextlib.suppress(*driver.errors):
            driver.connection.close()
