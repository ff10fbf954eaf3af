"""SQLite, on which a transaction holds the only write lock, so that nothing else needs locking."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from jmsclient.history.commands import Claim, Complete, Reply
from jmsclient.history.sql import statements
from jmsclient.history.sql.dialect import Dialect
from jmsclient.history.sql.drivers import RELEASE_SAVEPOINT, SET_SAVEPOINT, Driver, Result
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.statements import MESSAGE_COLUMNS, ORDER_COLUMNS, ORDER_INDEX

_CLAIM = f"{statements.INSERT_CLAIM} VALUES ({statements.NEW_CLAIM_VALUES}, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING"
_COMPLETE = statements.COMPLETE_OWN.format(time="?")
_TABLE_BYTES = "SELECT sum(pgsize) FROM dbstat WHERE name IN (SELECT name FROM sqlite_master WHERE tbl_name = ?)"
_FILE_BYTES = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"


class SqliteDialect(Dialect[Driver]):
    """The dialect of SQLite."""

    has_server = False
    index_hint = "INDEXED BY {}"

    def outbox_schema(self) -> list[str]:
        columns = f"id INTEGER PRIMARY KEY AUTOINCREMENT, {MESSAGE_COLUMNS}, envelope BLOB NOT NULL"
        return [
            f"CREATE TABLE IF NOT EXISTS jmsclient_outbox ({columns})",
            f"CREATE INDEX IF NOT EXISTS {ORDER_INDEX} ON jmsclient_outbox {ORDER_COLUMNS}",
            statements.CREATE_LEASES,
            self.key_index(),
        ]

    def table_bytes(self, driver: Driver, table: str) -> int:
        try:
            return int(driver.execute(_TABLE_BYTES, (table,)).rows[0][0])
        except sqlite3.OperationalError:  # this build of SQLite has no dbstat
            return int(driver.execute(_FILE_BYTES).rows[0][0])

    def missing(self, driver: Driver, names: Sequence[str]) -> bool:
        return not {name for (name,) in driver.execute("SELECT name FROM sqlite_master").rows}.issuperset(names)

    def file_of(self, driver: Driver) -> Path | None:
        name = driver.execute("PRAGMA database_list").rows[0][2]
        return Path(name) if name else None

    def begin_handler(self, driver: Driver, label: str) -> bool:
        driver.execute(SET_SAVEPOINT)
        return False

    def end_handler(self, driver: Driver, commit_within: float, *, resets: bool) -> list[str]:
        return [RELEASE_SAVEPOINT]

    def claim_new(self, driver: Driver, key: Key, claim: Claim, now: float) -> Reply | None:
        fencing_token = int(now * 1_000_000)
        lease_until = None if claim.lease is None else now + claim.lease
        values = (*key, claim.token, claim.owner, claim.body_hash, fencing_token, lease_until, now, now, now + claim.entry_ttl)
        return Reply(done=True, token=claim.token, fencing_token=fencing_token) if driver.execute(_CLAIM, values).count else None

    def complete_own(self, driver: Driver, key: Key, completion: Complete, now: float) -> bool:
        values = (completion.outcome, now, now, now + completion.history_ttl, *key, completion.token, now, math.inf)
        return driver.execute(_COMPLETE, values).count == 1

    def run_indexed(self, driver: Driver, statement: str, values: Sequence[Any], index: str = ORDER_INDEX) -> Result:
        # After ANALYZE, SQLite would scan the table, because most rows share one state.
        return driver.execute(statement.replace("jmsclient_outbox ", f"jmsclient_outbox INDEXED BY {index} "), values)
