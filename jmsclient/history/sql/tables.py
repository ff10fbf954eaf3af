# ruff: noqa: S608  statements are built from constants
"""Creates the tables of `SqlHistory`, and provides its time.

A database server has its own clock; SQLite uses the boot clock plus a stored offset (TR-43).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from jmsclient.events import emit
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver, driver_of, run
from jmsclient.history.sql.rows import Key
from jmsclient.system.boot_clock import BootClock
from jmsclient.system.sqlite_files import damage_error

NAMES = ("jmsclient_entries", "jmsclient_entries_expire", "jmsclient_parked", "jmsclient_clock")
# Both lists are in the order of creation. The last table of each holds nothing that must last.
HISTORY_TABLES = ("jmsclient_entries", "jmsclient_parked", "jmsclient_clock", "jmsclient_notices")
OUTBOX_TABLES = ("jmsclient_outbox", "jmsclient_outbox_leases")


def missing(connection: Any, names: Sequence[str] = NAMES) -> bool:
    """Return whether any of the named tables or indexes is missing. This takes no locks."""
    return dialect_of(connection).missing(driver_of(connection), names)


def create(connection: Any, statements: Sequence[str] = ()) -> None:
    """Run the given CREATE statements, or by default create all missing tables. Processes may call this concurrently."""
    dialect = dialect_of(connection)
    dialect.lock_schema(driver_of(connection))
    statements = statements or dialect.history_schema()
    dropped = [*_dropped(connection, HISTORY_TABLES), *_dropped(connection, OUTBOX_TABLES)]
    for statement in statements:
        run(connection, statement)
    if recreated := [name for name in dropped if any(f"EXISTS {name} (" in statement for statement in statements)]:
        text = (
            f"recreated the missing {', '.join(recreated)}: entries, parked messages or unsent outbox messages may have been lost. "
            "Restore them from a backup. If Alembic dropped them, import jmsclient.contrib.alembic in env.py"
        )
        emit("history", "tables_recreated", text, level=logging.WARNING, tables=recreated)


def _dropped(connection: Any, names: Sequence[str]) -> list[str]:
    """Return the missing tables that must have existed, because a table that is created together with them does."""
    last = max((index for index, name in enumerate(names) if not missing(connection, [name])), default=None)
    if last is None:
        return []
    # Without transactional DDL, another process may still be creating the later tables.
    expected = names[:-1] if dialect_of(connection).has_transactional_ddl else names[:last]
    return [name for name in expected if missing(connection, [name])]


class StoreClock:
    """Provides the store's time in seconds. `now` needs a connection in a transaction."""

    def __init__(self, clock: BootClock) -> None:
        self._clock = clock
        self._offset: float | None = None

    def server_time_offset(self) -> float:
        """Return the offset in seconds that a subclass's `now` adds to the server's time.

        Statements that read the server's clock directly must add the same offset.
        """
        return 0.0

    def now(self, connection: Any) -> float:
        if (driver := driver_of(connection)).has_server:
            return dialect_of(driver).server_time(driver)
        if self._offset is None:
            self._offset = load_clock_offset(driver, self._clock, "jmsclient_clock", "jmsclient_entries")
        return self._clock.now() + self._offset


def load_clock_offset(driver: Driver, clock: BootClock, offset_table: str, entries_table: str) -> float:
    """Return the offset from the boot clock to the store's time. After a reboot, store a new one. This needs the write lock."""
    rows = driver.execute(f"SELECT boot_id, clock_offset FROM {offset_table}").rows
    if rows and rows[0][0] == clock.boot_id:
        return _plausible(rows[0][1], "clock_offset")
    last_updated_at = driver.execute(f"SELECT max(updated_at) FROM {entries_table}").rows[0][0] or 0.0
    now = max(_plausible(last_updated_at, "updated_at"), clock.wall())
    offset = now - clock.now()
    driver.execute(f"DELETE FROM {offset_table}")
    driver.execute(f"INSERT INTO {offset_table} VALUES (?, ?)", (clock.boot_id, offset))
    # The machine has rebooted, so all lease holders are dead. A parked entry has none: an open join set keeps its expiry there.
    is_held = "state <> 'in_doubt' AND (lease_until IS NULL OR lease_until > ?)"
    driver.execute(f"UPDATE {entries_table} SET lease_until = ? WHERE {is_held}", (now, now))
    return offset


def _plausible(seconds: float, column: str) -> float:
    """Refuse a time that is thousands of years away. As the store's time, it would make the sweeper delete every entry."""
    if abs(seconds) > 1e11:
        raise damage_error(f"a row is damaged: its {column} is {seconds!r}")
    return float(seconds)


def renewal_key(key: Key) -> Key:
    """Return the key of the row that holds an entry's renewed lease while the entry's own row must not change."""
    namespace, trigger, source, id_ = key
    return (namespace, trigger, "renewal", f"{source}:{id_}")
