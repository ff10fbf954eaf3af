# ruff: noqa: S608  statements are built from constants
"""Distinguishes a slow handler's PostgreSQL transaction from a transaction whose worker or connection is dead (TR-49).

- The server ends a transaction that stays idle for a lease, which frees a dead worker's locks. A live worker pings to prevent that.
- A handler's statement has no time limit. If its response is overdue, the worker checks whether the server is still running it.
- A worker that takes over a message ends the transactions of its earlier runs, which can no longer commit.
- If a handler waits for a lock, its worker ends the blocking transactions whose leases have expired.

A transaction is found by a label in its `application_name`. Unlike a process id or TCP keepalives, a label works behind PgBouncer.
Setting the label also does not start the handler's snapshot, as a query would.
"""

from __future__ import annotations

import hashlib
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, NamedTuple, Protocol

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.sql.drivers import IN_FAILED_TRANSACTION, IN_TRANSACTION, Transaction, run
from jmsclient.history.sql.postgresql import idle_timeout
from jmsclient.history.sql.watchdog import TICK, Watchdog, disconnect

UNREACHABLE_TIMEOUT = 60.0
"""The seconds that a handler's statement may remain unanswered while the monitor cannot query the server."""
_FROM_LABELLED_SESSIONS = "FROM pg_stat_activity WHERE datname = current_database() AND right(application_name, 26) = ANY (?)"
_SELECT_WAIT_TYPES = f"SELECT wait_event_type {_FROM_LABELLED_SESSIONS} AND wait_event_type IS DISTINCT FROM 'Client'"
_TERMINATE = f"SELECT pg_terminate_backend(pid) {_FROM_LABELLED_SESSIONS} AND usename = session_user"
_SELECT_BLOCKERS = """SELECT right(application_name, 26) FROM pg_stat_activity
    WHERE wait_event_type = 'Client' AND strpos(application_name, 'jmsclient:') > 0
    AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity WHERE wait_event_type = 'Lock')"""
_SELECT_WAITING_FOR_STANDBY = """SELECT 1 FROM pg_stat_activity
    WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - make_interval(secs => ?) LIMIT 1"""
_STREAMING_GENERATOR_NAMES = ("_stream_send_gen", "_start_copy_gen", "_executemany_gen_pipeline")
"""The names of psycopg's generators for `stream`, `copy` and `executemany`.

They occupy the connection while the handler consumes or produces rows. The server may then be idle for a long time, and the monitor
cannot send a ping.
"""

Steps = Generator[Any, Any, Any]


class MonitorContext(NamedTuple):
    """What a history provides to the monitor of a transaction. `TransactionMonitor` describes the fields."""

    lease: float
    limit: float
    watchdog: Watchdog
    reading: Transaction
    unblock: Callable[[], None]


class HandlerMonitor(Protocol):
    """The monitor of one handler's transaction, on any database."""

    def watching(self) -> AbstractContextManager[None]:
        """Monitor the transaction for the duration of the `with` block, in which the caller runs the handler."""


def label_of(key: Sequence[str]) -> str:
    """Return the label of a message's transactions, which has 26 characters."""
    return "jmsclient:" + hashlib.blake2b(ascii(key).encode(), digest_size=8).hexdigest()


def terminate(connection: Any, labels: list[str]) -> None:
    """End the transactions that have these labels."""
    run(connection, _TERMINATE, (labels,))


def blockers(connection: Any) -> set[str]:
    """Return the labels of the transactions that are waiting for their client and that block other transactions."""
    return {label for (label,) in run(connection, _SELECT_BLOCKERS).rows}


def check_standby(connection: Any, age: float) -> None:
    """Raise HistoryUnavailableError if a commit has waited for a synchronous standby for `age` seconds.

    Such a commit keeps its server process after the client has disconnected, so further writes would use up the server's
    connections. Terminating the process is no remedy, because that makes the commit visible without replication.
    """
    if run(connection, _SELECT_WAITING_FOR_STANDBY, (age,)).rows:
        raise HistoryUnavailableError("the history's database: commits are waiting for a synchronous standby")


class TransactionMonitor:
    """Watches one transaction on a psycopg connection. It starts a thread only if the transaction is slow.

    `reading` lends another connection, and `limit` is the time in seconds within which a live server responds. `unblock` is called
    while the handler waits for a lock.
    """

    def __init__(
        self,
        raw: Any,
        label: str,
        *,
        lease: float,
        limit: float,
        watchdog: Watchdog,
        reading: Transaction,
        unblock: Callable[[], None],
    ) -> None:
        self._raw = raw
        self._label = label
        self._lease = lease
        self._response_timeout = limit
        self._watchdog = watchdog
        self._reading = reading
        self._unblock = unblock
        self._wait = raw.wait
        self._idle_timeout = idle_timeout(lease + limit)
        self._waiting_since: float | None = None
        """The time of the last socket activity while the handler waits for the server, or None if it is not waiting."""
        # This lock is held while the monitor uses the connection, so that the monitor never uses it after the handler has returned.
        self._lock = threading.Lock()
        self._watching = True

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Monitor the transaction for the duration of the `with` block, in which the caller runs the handler."""
        timer = self._watchdog.after(TICK, self._start)
        # Wrap `wait`, through which all of psycopg's I/O goes. The connection's status is the same whether the handler is waiting
        # for the server or is slow to read its rows.
        self._raw.wait = lambda steps, *args, **options: self._wait(self._tracked(steps), *args, **options)
        try:
            yield
        finally:
            self._watchdog.cancel(timer)
            vars(self._raw).pop("wait", None)
            with self._lock:
                self._watching = False

    def _tracked(self, steps: Steps) -> Steps:
        """Run one of psycopg's I/O generators, and record in `_waiting_since` when it began to wait for the server.

        psycopg resumes the generator with a true value whenever the socket is ready.
        """
        if getattr(steps, "__name__", "") in _STREAMING_GENERATOR_NAMES:
            steps = self._without_idle_timeout(steps)
        try:
            wait_event = next(steps)
            while True:
                self._waiting_since = self._waiting_since or time.monotonic()
                if ready := (yield wait_event):
                    self._waiting_since = None
                wait_event = steps.send(ready)
        except StopIteration as end:
            return end.value
        finally:
            self._waiting_since = None

    def _without_idle_timeout(self, steps: Steps) -> Steps:
        """Disable the idle timeout until the next ping, and then run `steps`."""
        if self._raw.pgconn.pipeline_status:
            self._stop_timer_in_pipeline()
        elif self._raw.pgconn.transaction_status == IN_TRANSACTION:
            yield from self._execute(idle_timeout(0))
        return (yield from steps)

    def _stop_timer_in_pipeline(self) -> None:
        """Send a flush request, which stops the server's idle timer until psycopg's pipeline next syncs.

        A query cannot be used for this, because it would consume the handler's results.
        """
        self._raw.pgconn.send_flush_request()
        self._raw.pgconn.flush()

    def _execute(self, statement: str) -> Steps:
        self._raw.pgconn.send_query(statement.encode())
        yield from sys.modules["psycopg.generators"].execute(self._raw.pgconn)

    def _start(self) -> None:
        with suppress(RuntimeError):  # the interpreter is exiting
            threading.Thread(target=self._run, name="jmsclient-history-monitor", daemon=True).start()

    def _run(self) -> None:
        pinged_at = confirmed_at = time.monotonic()
        while self._watching:
            now, waiting_since = time.monotonic(), self._waiting_since
            if waiting_since is None:
                if now >= pinged_at + self._lease / 4 and self._ping():
                    pinged_at = now
            elif now >= (last_alive_at := max(waiting_since, confirmed_at)) + self._response_timeout:
                try:
                    alive = self._is_alive(waiting_since)
                    confirmed_at = now
                except HistoryUnavailableError:
                    alive = now < last_alive_at + max(self._lease, UNREACHABLE_TIMEOUT)
                with self._lock:
                    if not alive and self._watching and self._waiting_since == waiting_since:
                        disconnect(self._raw)
            time.sleep(TICK)

    def _is_alive(self, waiting_since: float) -> bool:
        """Return whether the server is running the handler's statement, or its response has arrived by now."""
        if self._raw.closed or not self._raw.info.parameter_status("application_name").endswith(self._label):
            return True  # the connection is closed or the handler has changed `application_name`, so the server cannot be checked
        for _ in range(2):
            with self._reading() as connection:
                waits = [kind for (kind,) in run(connection, _SELECT_WAIT_TYPES, ([self._label],)).rows]
            if "Lock" in waits:
                self._unblock()
            if waits:
                return True
            time.sleep(TICK)
        return self._waiting_since != waiting_since

    def _ping(self) -> bool:
        """Restart the server's idle timer. Return False if the handler is using the connection."""
        raw, pgconn = self._raw, self._raw.pgconn
        # Errors are ignored here, because the handler's next statement fails with them too.
        with self._lock, suppress(HistoryUnavailableError, OSError, sys.modules["psycopg"].Error):
            if not (self._watching and raw.lock.acquire(blocking=False)):
                return False
            try:
                if pgconn.pipeline_status:
                    self._stop_timer_in_pipeline()
                elif (status := pgconn.transaction_status) in (IN_TRANSACTION, IN_FAILED_TRANSACTION):
                    with self._watchdog.limit(raw, max(self._response_timeout, self._lease / 4)):
                        self._wait(self._execute("" if status == IN_FAILED_TRANSACTION else self._idle_timeout))
            finally:
                raw.lock.release()
        return True
