"""The connections and transactions of `SqlHistory`: the part that all sources share, and the source for a connect function."""

from __future__ import annotations

import contextvars
import math
import random
import sys
import threading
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
from jmsclient.history.failures import ConnectionsExhaustedError, DatabaseDisconnectedError, causes, connect_error, is_write_outage
from jmsclient.history.sql.databases import DRIVERS, load
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver, driver_of, history_errors, inherited
from jmsclient.history.sql.watchdog import TICK, Watchdog
from jmsclient.system.fork import disown_after_fork

T = TypeVar("T")
IDLE_TIMEOUT = 5.0
"""The seconds after which an unused connection to a server is closed, long before a firewall would drop it."""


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
    direct_commits = True
    """Whether the history may send a COMMIT with its own statements."""

    def __init__(self, watchdog: Watchdog, limit: float) -> None:
        self._watchdog = watchdog
        self._time_limit = limit
        self._closed = False
        self.disown()

    def disown(self) -> None:
        """Start without connections and threads. This is also called in a forked child."""
        # The pool is unlimited, so that a hanging attempt does not delay the next.
        self._connect_threads = ThreadPool("jmsclient-history-connect", math.inf)
        self._handler_connections: set[Driver] = set()
        disown_after_fork(self)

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
        driver.may_commit &= self.direct_commits
        try:
            with self._watchdog.limit(driver, limit or self._time_limit), history_errors(driver):
                self._begin(driver)
                driver.begin(writes=writes, wait=wait, flush=flush)
                if limit is not None:
                    yield driver
                    if not driver.is_committed:
                        driver.commit()
            if limit is None:
                self._handler_connections.add(driver)
                yield driver
                if not driver.is_committed:
                    with self._watchdog.limit(driver, self._time_limit), history_errors(driver, at_handlers_commit=True):
                        driver.commit()
        except BaseException as error:
            self._roll_back(driver, error)
            raise
        finally:
            self._handler_connections.discard(driver)
        is_reset = reset_session(driver, self._watchdog, self._time_limit)
        self._release(driver, failed=not is_reset, reusable=is_reset)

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
        self._closed = True
        self._connect_threads.shutdown(TICK)

    def _connect(self, *, for_handler: bool) -> Driver:
        """Return a connection. If the server has no free connection, wait within the time limit."""
        waited = 0.0
        while True:
            try:
                return self._take(for_handler=for_handler, has_waited=waited > 0)
            except ConnectionsExhaustedError:
                if waited >= self._time_limit / 2:
                    raise
                self.sleep(pause := 0.02 + waited * random.random())  # noqa: S311  # jitter
                waited += pause

    def _open_in_time(self, open_: Callable[[], T]) -> T:
        """Open a connection on another thread with a timeout, because the application's code cannot be interrupted."""
        attempt: futures.Future[T] = futures.Future()
        context = contextvars.copy_context()

        def connect() -> None:
            try:
                attempt.set_result(context.run(open_))
            except BaseException as error:  # noqa: BLE001  # the future passes the error to the caller
                attempt.set_exception(error)

        self._connect_threads.submit(connect)
        try:
            return attempt.result(self._time_limit)
        except BaseException as error:
            attempt.add_done_callback(self._release_late)
            if isinstance(error, TimeoutError):
                raise connect_timeout(self._time_limit) from None
            raise

    def _release_late(self, attempt: futures.Future[Any]) -> None:
        if attempt.exception() is None and (driver := attempt.result()) is not None:
            self._release(driver, failed=False, reusable=True)

    def _begin(self, driver: Any) -> None:
        if driver.has_server and driver.autocommit:
            driver.set_autocommit(False)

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
            self._release(driver, failed=True, reusable=reusable and not any(map(is_write_outage, causes(error))))

    @abstractmethod
    def _take(self, *, for_handler: bool, has_waited: bool) -> Driver:
        """Return an idle or new connection. Raises HistoryUnavailableError."""

    @abstractmethod
    def _release(self, driver: Any, *, failed: bool, reusable: bool) -> None:
        """Keep or close a connection whose transaction has ended."""


def connect_timeout(limit: float) -> DatabaseDisconnectedError:
    """Return the error for a connection attempt that has hung."""
    return DatabaseDisconnectedError(f"cannot connect to the history's database: no connection within {limit:g} s")


class DriverSource(SqlSource):
    """Pools the connections that `connect` opens. Those to a server move between threads. Of the others, each thread keeps one."""

    def __init__(self, connect: Callable[[], Any], watchdog: Watchdog, limit: float) -> None:
        self._idle: dict[Any, int] = {}
        """The idle connections to a server, each with the timer that closes it. The newest is reused, so that spare ones expire."""
        super().__init__(watchdog, limit)
        self._connect_function = connect
        self._per_thread = threading.local()
        self._has_server = _may_need_server(connect)

    def disown(self) -> None:
        super().disown()
        inherited.extend(self._idle)
        self._idle = {}

    def close(self) -> None:
        super().close()
        self._close_idle()

    def _take(self, *, for_handler: bool, has_waited: bool) -> Driver:
        if self._has_server:
            # A handler leaves one connection idle, so that leases can be renewed while the server has no free connection.
            is_spare = for_handler and len(self._idle) < 2 and bool(self._handler_connections or not has_waited)
            if driver := (None if is_spare else self._take_idle()) or self._open_in_time(self._open_for_any_thread):
                return driver
        if driver := self._take_idle():
            if driver.is_current:
                return driver
            driver.close()
        return self._open()

    def _take_idle(self) -> Driver | None:
        try:
            connection, timer = self._idle.popitem()
        except KeyError:
            return vars(self._per_thread).pop("driver", None)  # type: ignore[no-any-return]
        self._watchdog.cancel(timer)
        return driver_of(connection)

    def _open_for_any_thread(self) -> Driver | None:
        if (driver := self._open()).has_server:
            return driver
        driver.close()
        return None

    def _open(self) -> Driver:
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
            driver.close()
            raise
        return driver

    def _release(self, driver: Driver, *, failed: bool, reusable: bool) -> None:
        if failed or not driver.is_current:
            # After a restart or failover, every idle connection is dead too, and each would fail one more call.
            if driver.is_closed or not reusable:
                self._close_idle()
            driver.close()
        elif driver.has_server:
            self._keep(driver.connection)
        elif vars(self._per_thread).setdefault("driver", driver) is not driver:  # a nested transaction has left its connection
            driver.close()
        if self._closed:
            self._close_idle()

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
            driver_of(connection).close()

    def _close_idle(self) -> None:
        while (driver := self._take_idle()) is not None:
            driver.close()


def _may_need_server(connect: Any) -> bool:
    """Guess from the function's module, or else from the imported drivers. The first connection gives the answer."""
    function = getattr(connect, "func", connect)
    modules = {str(getattr(part, "__module__", "")).lstrip("_") for part in getattr(function, "__mro__", [function])}
    return any(load(DRIVERS[name]).has_server for name in DRIVERS.keys() & modules or DRIVERS.keys() & sys.modules.keys())
