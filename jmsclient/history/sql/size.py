"""Estimates the space that one namespace takes in a table of entries."""

from __future__ import annotations

import math

from jmsclient.history.size import LONG_LIVED, RATE_WINDOW, HistorySize, rate_window
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver

MIN_ROWS = 1000
"""A smaller table consists mostly of empty space, so its projection uses TYPICAL_ROW_BYTES."""
TYPICAL_ROW_BYTES = 400

_LIVE = "FROM {table} WHERE namespace = ? AND expires_at > ? AND source <> 'renewal'"
_IDS = f"""SELECT count(*), count(CASE WHEN state <> 'record' THEN 1 END),
    min(CASE WHEN state = 'completed' THEN updated_at END) {_LIVE}"""
# A record counts towards the projection once it has the short life of its completed message.
_RECENT = f"""SELECT count(CASE WHEN state = 'completed' THEN 1 END), sum(expires_at - updated_at) {_LIVE} AND updated_at > ?
    AND (state = 'completed' OR state = 'record' AND expires_at - updated_at < {LONG_LIVED})"""


def measure_size(driver: Driver, table: str, namespace: str, now: float) -> HistorySize:
    """Return the namespace's share of the table and its indexes. `now` is the store's time."""
    ((rows,),) = driver.execute(f"SELECT count(*) FROM {table}").rows  # noqa: S608  # the name is a constant
    ((live_rows, ids, oldest),) = driver.execute(_IDS.format(table=table), (namespace, now)).rows
    ((recent, recent_ttl),) = driver.execute(_RECENT.format(table=table), (namespace, now, now - RATE_WINDOW)).rows
    row_bytes = dialect_of(driver).table_bytes(driver, table) / max(rows, 1)
    window = rate_window(0.0 if oldest is None else now - oldest)
    projected_bytes = (recent_ttl or 0) / window * (row_bytes if rows >= MIN_ROWS else TYPICAL_ROW_BYTES)
    return HistorySize(
        ids=ids,
        bytes=round(live_rows * row_bytes),
        ids_per_second=recent / window,
        projected_bytes=round(projected_bytes) if math.isfinite(projected_bytes) else 0,
    )
