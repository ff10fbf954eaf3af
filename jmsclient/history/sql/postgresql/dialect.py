# ruff: noqa: S608  statements are built from constants
"""PostgreSQL. Writers take an advisory lock per entry, because a row that does not exist yet cannot be locked.

The statements for many entries are in `upserts.py`. PostgreSQL plans the ones here, for one entry, in half the time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, cast

from jmsclient.errors import HistorySetupError
from jmsclient.history.entries import Claim, Command, Complete, Reply, StoredEntry
from jmsclient.history.sql import statements
from jmsclient.history.sql.dialect import Clock, Dialect, Write
from jmsclient.history.sql.drivers import RELEASE_SAVEPOINT, SET_SAVEPOINT, run
from jmsclient.history.sql.marks import ServerMark, ServerState
from jmsclient.history.sql.monitor import HandlerMonitor, MonitorContext
from jmsclient.history.sql.postgresql import marks, upserts
from jmsclient.history.sql.postgresql.driver import SHOW_ISOLATION, postgresql_driver, run_script
from jmsclient.history.sql.postgresql.monitor import PostgresqlMonitor, blockers, check_standby, terminate
from jmsclient.history.sql.postgresql.upserts import NO_FLUSH, escape, idle_timeout, timeout_statements
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.statements import INSERT_CLAIM, MESSAGE_COLUMNS, NEW_CLAIM_VALUES, ORDER_COLUMNS

_OLDEST_VERSION = 11  # has `hashtextextended`
_SNAPSHOT_LEVELS = ("repeatable read", "serializable")
_LOCK = "SELECT pg_advisory_xact_lock(hashtextextended(?, 5064))"
_NOW = "date_part('epoch', clock_timestamp())"
_CLAIM = f"""{INSERT_CLAIM} SELECT {NEW_CLAIM_VALUES}, trunc(now * 1000000), now + ?, now, now, now + ?
    FROM CAST({_NOW} + ? AS float8) AS now ON CONFLICT DO NOTHING RETURNING fencing_token"""
_COMPLETE = statements.COMPLETE_OWN.format(time=f"{_NOW} + ?")
# PostgreSQL's statistics for the outbox are always out of date, and any plan other than an index scan reads the whole backlog.
_FORCE_INDEX = "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true)"


class PostgresqlDialect(Dialect):
    """The dialect of PostgreSQL."""

    name = "postgresql"
    has_predicate_locks = True
    writer = replace(statements.WRITER, copy=None, add=statements.APPEND)

    def history_schema(self) -> list[str]:
        return statements.history_schema("BYTEA")

    def outbox_schema(self) -> list[str]:
        columns = f"id BIGINT GENERATED ALWAYS AS IDENTITY, {MESSAGE_COLUMNS}, envelope BYTEA NOT NULL"
        # Deleted rows slow down reading a queue's head, so vacuum after a fixed number of rows, regardless of the table's size.
        vacuum = "WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000)"
        return [
            f"CREATE TABLE IF NOT EXISTS jmsclient_outbox ({columns}, PRIMARY KEY {ORDER_COLUMNS}) {vacuum}",
            statements.CREATE_LEASES,
            self.key_index(),
        ]

    def table_bytes(self, connection: Any, table: str) -> int:
        return int(run(connection, "SELECT pg_total_relation_size(CAST(CAST(? AS text) AS regclass))", (table,)).rows[0][0])

    def missing(self, connection: Any, names: Sequence[str]) -> bool:
        condition = " OR ".join(f"to_regclass('{name}') IS NULL" for name in names)
        return bool(run(connection, f"SELECT {condition}").rows[0][0])

    def lock_schema(self, connection: Any) -> None:
        run(connection, "SELECT pg_advisory_xact_lock(5064)")

    def check(self, connection: Any) -> None:
        driver = postgresql_driver(connection)
        driver.check_encoding()
        if (version := int(driver.execute("SHOW server_version_num").rows[0][0]) // 10000) < _OLDEST_VERSION:
            raise HistorySetupError(
                f"the history's database: PostgreSQL {version} is too old; upgrade to {_OLDEST_VERSION} or later"
            )

    def uses_snapshot(self, connection: Any) -> bool:
        return run(connection, SHOW_ISOLATION).rows[0][0] in _SNAPSHOT_LEVELS

    def encode_key(self, key: Sequence[str]) -> Sequence[str]:
        return tuple(map(escape, key))

    def decode_key_part(self, text: str) -> str:
        return re.sub(r"\\(.)", lambda match: "\0" if match[1] == "0" else match[1], text) if "\\" in text else text

    def limit_transaction(self, connection: Any, seconds: float, *, flush: bool = True) -> list[str]:
        return [timeout_statements(seconds)] if flush else [timeout_statements(seconds), NO_FLUSH]

    def begin_handler(self, connection: Any, label: str) -> bool:
        driver = postgresql_driver(connection)
        name = driver.application_name.encode("ascii", "replace").decode()[: 62 - len(label)]  # the setting has at most 63 bytes
        level = driver.begin_handler(["SET LOCAL application_name = ?", SET_SAVEPOINT], (f"{name} {label}".lstrip(),))
        return level in _SNAPSHOT_LEVELS

    def end_handler(self, connection: Any, commit_within: float, *, resets: bool) -> list[str]:
        return [RELEASE_SAVEPOINT, idle_timeout(commit_within)]

    def monitor(self, connection: Any, label: str, context: MonitorContext) -> HandlerMonitor | None:
        return PostgresqlMonitor(connection, label, context)

    def terminate(self, connection: Any, labels: list[str]) -> None:
        terminate(connection, labels)

    def dead_blockers(self, connection: Any, expired: Callable[[], dict[str, Key]]) -> list[Key]:
        labels = blockers(connection)  # ask this first, because `expired` scans the table
        return [key for label, key in expired().items() if label in labels] if labels else []

    def check_commits(self, connection: Any, age: float, timeout: float) -> None:
        run(connection, timeout_statements(timeout))
        check_standby(connection, age)

    def claim_new(self, connection: Any, key: Key, claim: Claim, clock: Clock, preamble: Sequence[str]) -> Reply | None:
        parts = list(map(escape, key))
        times = _as_text(claim.lease, claim.history_ttl, clock.server_time_offset())
        values = ("\x1f".join(parts), *parts, claim.token, claim.owner, claim.body_hash, *times)
        rows = run_script(connection, [*preamble, _LOCK, _CLAIM], values)
        return Reply(done=True, token=claim.token, fencing_token=rows[0][0]) if rows else None

    def complete_own(self, connection: Any, key: Key, completion: Complete, clock: Clock, preamble: Sequence[str]) -> bool:
        parts = list(map(escape, key))
        offset, expiry = _as_text(clock.server_time_offset(), clock.server_time_offset() + completion.history_ttl)
        values = ("\x1f".join(parts), completion.outcome, offset, offset, expiry, *parts, completion.token, offset, "Infinity")
        return postgresql_driver(connection).script([*preamble, _LOCK, _COMPLETE], values).count == 1

    def claim_and_commit(
        self, connection: Any, namespace: str, claims: Sequence[Claim], clock: Clock, seconds: float
    ) -> list[Reply] | None:
        replies = upserts.claim_and_commit(connection, namespace, claims, clock.server_time_offset(), seconds)
        return cast("list[Reply]", replies) if all(replies) else None

    def complete_and_commit(self, connection: Any, namespace: str, completions: Sequence[Complete], clock: Clock) -> bool:
        return upserts.complete_and_commit(connection, namespace, completions, clock.server_time_offset())

    def write(self, connection: Any, writes: Sequence[Write]) -> None:
        run_script(connection, [statement for statement, _ in writes], [value for _, values in writes for value in values])

    def lock(self, connection: Any, namespace: str, commands: Sequence[Command], preamble: Sequence[str]) -> None:
        upserts.lock(connection, namespace, commands, preamble)

    def lock_and_upsert(
        self, connection: Any, namespace: str, commands: Sequence[Command], clock: Clock, preamble: Sequence[str]
    ) -> list[Reply | None]:
        offset = clock.server_time_offset()
        return upserts.lock_and_upsert(connection, namespace, commands, preamble=preamble, clock_offset=offset)

    def read(self, connection: Any, keys: Sequence[Key]) -> dict[Key, StoredEntry]:
        return upserts.read(connection, keys)

    def server_time(self, connection: Any) -> float:
        return float(run(connection, "SELECT extract(epoch FROM clock_timestamp())").rows[0][0])

    def read_mark(self, connection: Any, preamble: Sequence[str]) -> tuple[float, ServerState, ServerMark | None]:
        return marks.read_mark(connection, preamble)

    def lock_marks(self, connection: Any) -> None:
        run(connection, marks.LOCK)

    def read_backup_time(self, connection: Any) -> float | None:
        return marks.read_backup_time(connection)

    def lock_queue(self, connection: Any, key: Sequence[str]) -> None:
        run(connection, f"{_FORCE_INDEX}, pg_advisory_xact_lock(hashtextextended(?, 5065))", (" ".join(key),))

    def prefer_indexes(self, connection: Any) -> None:
        run(connection, _FORCE_INDEX)

    def indexed_form(self, expression: str) -> str:
        return f"hashtextextended({expression}, 0)"  # a hash always fits in an index row


def _as_text(*seconds: float | None) -> list[str | None]:
    """Convert numbers to text. PostgreSQL reads text as float8 directly, whereas a numeric literal needs an operator lookup."""
    return [None if value is None else str(value) for value in seconds]
