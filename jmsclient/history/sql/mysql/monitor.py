"""Finds and ends MySQL transactions whose worker or connection is dead (TR-49).

A handler's connection holds a named lock with the label of its message. Any worker can then look up the connection's id, without
special privileges and behind a proxy.
"""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.history.failures import mysql_error_number
from jmsclient.history.sql.drivers import Driver
from jmsclient.history.sql.monitor import HandlerMonitor

LOCK_NAME = "CONCAT(CAST({} AS CHAR), LEFT(SHA2(DATABASE(), 224), 32))"
"""The name of the lock for a label. It depends on the database, because all databases of a server share the names."""
_HOLDER = f"IS_USED_LOCK({LOCK_NAME.format('?')})"
_IS_RUNNING = f"""SELECT 1 FROM information_schema.processlist
    WHERE id = {_HOLDER} AND (command <> 'Sleep' OR state <> '' OR time < ?)"""  # noqa: S608  # built from constants
_LABELS_PER_QUERY = 500
_CANNOT_KILL_ERRORS = (1094, 1095)  # the connection has ended, or belongs to another user


def holders(driver: Driver, labels: Sequence[str]) -> dict[str, int]:
    """Return the ids of the connections that have these labels, by label."""
    ids: list[int | None] = []
    for start in range(0, len(labels), _LABELS_PER_QUERY):
        part = labels[start : start + _LABELS_PER_QUERY]
        ids += driver.execute(f"SELECT {', '.join([_HOLDER] * len(part))}", part).rows[0]
    return {label: holder for label, holder in zip(labels, ids, strict=True) if holder is not None}


def terminate(driver: Driver, labels: Sequence[str]) -> None:
    """End the connections that have these labels."""
    for holder in holders(driver, labels).values():
        try:
            # ProxySQL would take a plain number for the id of one of its own sessions, whereas it passes an expression on.
            driver.execute("KILL CONNECTION (?)", (holder,))
        except driver.errors as error:
            if mysql_error_number(error) not in _CANNOT_KILL_ERRORS:
                raise


class MysqlMonitor(HandlerMonitor):
    """The monitor of a handler's transaction on MySQL."""

    def _is_running(self) -> bool:
        with self._context.reading() as driver:
            running = bool(driver.execute(_IS_RUNNING, (self._label, self._context.limit)).rows)
        if running:  # the statement may be waiting for a dead worker's lock
            self._context.unblock()
        return running
