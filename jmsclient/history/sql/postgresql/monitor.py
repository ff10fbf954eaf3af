# ruff: noqa: S608  statements are built from constants
"""Finds and ends PostgreSQL transactions whose worker or connection is dead (TR-49).

A transaction has its label in `application_name`. Unlike a process id or TCP keepalives, a label works behind PgBouncer. Setting
the label also does not start the handler's snapshot, as a query would.
"""

from __future__ import annotations

from typing import Any

from jmsclient.history.sql.monitor import HandlerMonitor
from jmsclient.history.sql.postgresql.driver import PostgresqlDriver

_FROM_LABELLED_SESSIONS = "FROM pg_stat_activity WHERE datname = current_database() AND right(application_name, 26) = ANY (?)"
_SELECT_WAITS = f"""SELECT wait_event_type = 'Lock',
    wait_event IS DISTINCT FROM 'ClientRead' OR state_change > clock_timestamp() - make_interval(secs => ?)
    {_FROM_LABELLED_SESSIONS}"""
TERMINATE = f"SELECT pg_terminate_backend(pid) {_FROM_LABELLED_SESSIONS} AND usename = session_user"
# The labels of the transactions that are waiting for their client and that block other transactions.
SELECT_BLOCKERS = """SELECT right(application_name, 26) FROM pg_stat_activity
    WHERE wait_event_type = 'Client' AND strpos(application_name, 'jmsclient:') > 0
    AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_locks WHERE NOT granted)"""
SELECT_WAITING_FOR_STANDBY = """SELECT 1 FROM pg_stat_activity
    WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - make_interval(secs => ?) LIMIT 1"""


class PostgresqlMonitor(HandlerMonitor):
    """The monitor of a handler's transaction on PostgreSQL."""

    _driver: PostgresqlDriver

    def _is_running(self) -> bool:
        if (sessions := self._sessions()) is None:
            return True
        if any(is_blocked for is_blocked, _ in sessions):
            self._context.unblock()
        return any(is_running for _, is_running in sessions)

    def _has_ended(self) -> bool:
        return self._sessions() == []

    def _sessions(self) -> list[Any] | None:
        """Return the rows of `_SELECT_WAITS`, or None if the connection is closed or the handler has removed the label."""
        try:
            if self._driver.is_closed or not self._driver.application_name.endswith(self._label):
                return None
        except self._driver.errors:  # another thread has closed the connection
            return None
        with self._context.reading() as driver:
            return list(driver.execute(_SELECT_WAITS, (self._context.limit / 2, [self._label])).rows)
