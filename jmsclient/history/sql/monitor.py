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
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, NamedTuple, Protocol

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.sql.activity import activity_of, has_unread_data
from jmsclient.history.sql.drivers import Transaction, run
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


class MonitorContext(NamedTuple):
    """The values that a history passes to the monitor of a transaction. `TransactionMonitor` describes the fields."""

    lease: float
    limit: float
    watchdog: Watchdog
    reading: Transaction
    unblock: Callable[[], None]


class HandlerMonitor(Protocol):
    """The monitor of one handler's transaction, on any database."""

    @property
    def outage(self) -> BaseException | None:
        """The error of a handler's statement with which the server may have ended the transaction, or None."""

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
    """Watches one transaction on a PostgreSQL connection. It starts a thread only if the transaction is slow.

    `reading` lends another connection, and `limit` is the time in seconds within which a live server responds. `unblock` is called
    while the handler waits for a lock.
    """

    outage = None  # PostgreSQL keeps a failed transaction open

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
        self._activity = activity_of(raw)
        self._idle_timeout = idle_timeout(lease + limit)
        # This lock is held while the monitor uses the connection, so that the monitor never uses it after the handler has returned.
        self._lock = threading.Lock()
        self._watching = True

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Monitor the transaction for the duration of the `with` block, in which the caller runs the handler."""
        timer = self._watchdog.after(TICK, self._start)
        try:
            with self._activity.tracking():
                yield
        finally:
            self._watchdog.cancel(timer)
            with self._lock:
                self._watching = False

    def _start(self) -> None:
        with suppress(RuntimeError):  # the interpreter is exiting
            threading.Thread(target=self._run, name="jmsclient-history-monitor", daemon=True).start()

    def _run(self) -> None:
        pinged_at = confirmed_at = time.monotonic()
        while self._watching:
            now, waiting_since = time.monotonic(), self._activity.waiting_since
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
                    if not alive and self._watching and self._activity.waiting_since == waiting_since:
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
        return has_unread_data(self._raw) or self._activity.waiting_since != waiting_since

    def _ping(self) -> bool:
        """Restart the server's idle timer. Return False if the handler is using the connection."""
        time_limit = self._watchdog.limit(self._raw, max(self._response_timeout, self._lease / 4))
        with self._lock, suppress(HistoryUnavailableError):  # the handler's next statement fails too
            return self._watching and self._activity.ping(self._idle_timeout, time_limit)
        return True
