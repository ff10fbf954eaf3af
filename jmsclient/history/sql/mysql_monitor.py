"""Finds and ends MySQL transactions whose worker or connection is dead (TR-49).

A handler's connection holds a named lock with the label of its message. Any worker can then look up the connection's id, without
special privileges and behind a proxy. MySQL's drivers cannot ping a connection that a handler is using, so the server cannot tell a
slow handler from a dead one. Instead, live workers end the transactions whose leases have expired.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.failures import is_write_outage, mysql_error_number
from jmsclient.history.sql.activity import has_unread_data
from jmsclient.history.sql.drivers import errors_of, run
from jmsclient.history.sql.monitor import UNREACHABLE_TIMEOUT, MonitorContext
from jmsclient.history.sql.watchdog import TICK, disconnect

LOCK_NAME = "CONCAT(CAST({} AS CHAR), LEFT(SHA2(DATABASE(), 224), 32))"
"""The name of the lock for a label. It depends on the database, because all databases of a server share the names."""
_HOLDER = f"IS_USED_LOCK({LOCK_NAME.format('?')})"
_IS_RUNNING = f"""SELECT 1 FROM information_schema.processlist
    WHERE id = {_HOLDER} AND (command <> 'Sleep' OR state <> '' OR time < ?)"""  # noqa: S608  # built from constants
_LABELS_PER_QUERY = 500
_CANNOT_KILL_ERRORS = (1094, 1095)  # the connection has ended, or belongs to another user


def holders(connection: Any, labels: Sequence[str]) -> dict[str, int]:
    """Return the ids of the connections that have these labels, by label."""
    ids: list[int | None] = []
    for start in range(0, len(labels), _LABELS_PER_QUERY):
        part = labels[start : start + _LABELS_PER_QUERY]
        ids += run(connection, f"SELECT {', '.join([_HOLDER] * len(part))}", part).rows[0]
    return {label: holder for label, holder in zip(labels, ids, strict=True) if holder is not None}


def terminate(connection: Any, labels: Sequence[str]) -> None:
    """End the connections that have these labels."""
    for holder in holders(connection, labels).values():
        try:
            run(connection, "KILL CONNECTION ?", (holder,))
        except errors_of(connection) as error:
            if mysql_error_number(error) not in _CANNOT_KILL_ERRORS:
                raise


class QueryActivity:
    """Records when a handler waits for the server on a blocking MySQL driver."""

    def __init__(self, raw: Any) -> None:
        self._raw = raw
        self.waiting_since: float | None = None
        """The time at which the handler sent the statement that it is waiting for, or None."""
        self.outage: BaseException | None = None
        """The latest error of a statement that `is_write_outage`."""

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Keep `waiting_since` up to date during the block."""
        query = self._raw.query  # the cursors of all drivers send their statements through this method

        def tracked_query(*args: Any, **options: Any) -> Any:
            self.waiting_since = time.monotonic()
            try:
                return query(*args, **options)
            except Exception as error:
                self.outage = error if is_write_outage(error) else self.outage
                raise
            finally:
                self.waiting_since = None

        self._raw.query = tracked_query
        try:
            yield
        finally:
            vars(self._raw).pop("query", None)


class MysqlMonitor:
    """Disconnects a handler that waits for a statement which the server is not running. Only a slow handler starts a thread."""

    def __init__(self, raw: Any, label: str, context: MonitorContext) -> None:
        self._raw = raw
        self._label = label
        self._context = context
        self._activity = raw if hasattr(raw, "view_of") else QueryActivity(raw)
        self._lock = threading.Lock()  # held while disconnecting, so that this never happens after the handler has returned
        self._watching = True

    @property
    def outage(self) -> BaseException | None:
        return self._activity.outage

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Monitor the transaction for the duration of the `with` block, in which the caller runs the handler."""
        timer = self._context.watchdog.after(self._context.limit, self._start)
        try:
            with self._activity.tracking():
                yield
        finally:
            self._context.watchdog.cancel(timer)
            with self._lock:
                self._watching = False

    def _start(self) -> None:
        with suppress(RuntimeError):  # the interpreter is exiting
            threading.Thread(target=self._run, name="jmsclient-history-monitor", daemon=True).start()

    def _run(self) -> None:
        checked_at = 0.0
        while self._watching:
            now, waiting_since = time.monotonic(), self._activity.waiting_since
            if waiting_since is not None and now >= (last_alive_at := max(waiting_since, checked_at)) + self._context.limit:
                try:
                    alive, checked_at = self._is_alive(), now
                except HistoryUnavailableError:
                    alive = now < last_alive_at + max(self._context.lease, UNREACHABLE_TIMEOUT)
                with self._lock:
                    if not alive and self._watching and self._activity.waiting_since == waiting_since:
                        disconnect(self._raw)
            time.sleep(TICK)

    def _is_alive(self) -> bool:
        """Return whether the server is running the handler's statement, or has answered it only just now."""
        with self._context.reading() as connection:
            alive = bool(run(connection, _IS_RUNNING, (self._label, self._context.limit)).rows)
        if alive:  # the statement may be waiting for a dead worker's lock
            self._context.unblock()
        return alive or has_unread_data(self._raw)
