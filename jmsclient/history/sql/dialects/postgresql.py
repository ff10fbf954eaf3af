# ruff: noqa: S608  statements are built from constants
"""PostgreSQL. Writers take an advisory lock per entry, because a row that does not exist yet cannot be locked.

The statements for many entries are in `sql/postgresql.py`. PostgreSQL plans the ones here, for one entry, in half the time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from jmsclient.errors import HistorySetupError
from jmsclient.history.entries import Claim, Command, Complete, Reply, StoredEntry
from jmsclient.history.sql import marks, postgresql, postgresql_commits, statements
from jmsclient.history.sql.dialects.base import Dialect
from jmsclient.history.sql.drivers import RELEASE_SAVEPOINT, SET_SAVEPOINT, driver_of, raw_connection, run, run_script
from jmsclient.history.sql.monitor import HandlerMonitor, MonitorContext, TransactionMonitor, blockers, check_standby, terminate
from jmsclient.history.sql.postgresql import NO_FLUSH, escape, idle_timeout, timeout_statements
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.statements import INSERT_CLAIM, MESSAGE_COLUMNS, NEW_CLAIM_VALUES, ORDER_COLUMNS

if TYPE_CHECKING:
    from jmsclient.history.sql.tables import StoreClock

_LOCK = "SELECT pg_advisory_xact_lock(hashtextextended(?, 5064))"
_NOW = "date_part('epoch', clock_timestamp())"
_CLAIM = f"""{INSERT_CLAIM} SELECT {NEW_CLAIM_VALUES}, trunc(now * 1000000), now + ?, now, now, now + ?
    FROM CAST({_NOW} + ? AS float8) AS now ON CONFLICT DO NOTHING RETURNING fencing_token"""
_COMPLETE = statements.COMPLETE_OWN.format(time=f"{_NOW} + ?") + " RETURNING 1"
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
        if driver_of(connection) == "psycopg" and raw_connection(connection).info.encoding == "ascii":
            raise HistorySetupError(
                "the history's database: the connection's encoding is SQL_ASCII, in which psycopg cannot read text; "
                "add client_encoding='UTF8' to the connection's settings"
            )

    def encode_key(self, key: Sequence[str]) -> Sequence[str]:
        return tuple(map(escape, key))

    def decode_key_part(self, text: str) -> str:
        return re.sub(r"\\(.)", lambda match: "\0" if match[1] == "0" else match[1], text) if "\\" in text else text

    def limit_transaction(self, connection: Any, seconds: float, *, flush: bool = True) -> list[str]:
        return [timeout_statements(seconds)] if flush else [timeout_statements(seconds), NO_FLUSH]

    def begin_handler(self, connection: Any, label: str, idle_limit: float | None) -> bool:
        name = (raw_connection(connection).info.parameter_status("application_name") or "").encode("ascii", "replace").decode()
        preamble = [] if idle_limit is None else [idle_timeout(idle_limit)]
        script = [*preamble, "SET LOCAL application_name = ?", SET_SAVEPOINT, "SHOW transaction_isolation"]
        # `application_name` has at most 63 bytes.
        [(level,)] = run_script(connection, script, (f"{name[: 62 - len(label)]} {label}".lstrip(),))
        return level in ("repeatable read", "serializable")

    def end_handler(self, connection: Any, commit_within: float, *, resets: bool) -> list[str]:
        return [RELEASE_SAVEPOINT, idle_timeout(commit_within)]

    def monitor(self, raw: Any, label: str, context: MonitorContext) -> HandlerMonitor | None:
        return TransactionMonitor(raw, label, **context._asdict()) if driver_of(raw) != "psycopg2" else None

    def terminate(self, connection: Any, labels: list[str]) -> None:
        terminate(connection, labels)

    def dead_blockers(self, connection: Any, expired: Callable[[], dict[str, Key]]) -> list[Key]:
        labels = blockers(connection)  # ask this first, because `expired` scans the table
        return [key for label, key in expired().items() if label in labels] if labels else []

    def check_commits(self, connection: Any, age: float, timeout: float) -> None:
        run(connection, timeout_statements(timeout))
        check_standby(connection, age)

    def claim_new(self, connection: Any, key: Key, claim: Claim, clock: StoreClock, preamble: Sequence[str]) -> Reply | None:
        parts = list(map(escape, key))
        times = _as_text(claim.lease, claim.history_ttl, clock.server_time_offset())
        values = ("\x1f".join(parts), *parts, claim.token, claim.owner, claim.body_hash, *times)
        rows = run_script(connection, [*preamble, _LOCK, _CLAIM], values)
        return Reply(done=True, token=claim.token, fencing_token=rows[0][0]) if rows else None

    def complete_own(self, connection: Any, key: Key, completion: Complete, clock: StoreClock, preamble: Sequence[str]) -> bool:
        parts = list(map(escape, key))
        offset, expiry = _as_text(clock.server_time_offset(), clock.server_time_offset() + completion.history_ttl)
        values = ("\x1f".join(parts), completion.outcome, offset, offset, expiry, *parts, completion.token, offset, "Infinity")
        return bool(run_script(connection, [*preamble, _LOCK, _COMPLETE], values))

    def claim_and_commit(
        self, raw: Any, namespace: str, claims: Sequence[Claim], clock: StoreClock, seconds: float
    ) -> list[Reply] | None:
        if driver_of(raw) != "psycopg":
            return None
        preamble = self.limit_transaction(raw, seconds, flush=False)
        replies = postgresql_commits.claim(raw, namespace, claims, preamble, clock.server_time_offset())
        return cast("list[Reply]", replies) if all(replies) else None

    def complete_and_commit(self, raw: Any, namespace: str, completions: Sequence[Complete], clock: StoreClock) -> bool:
        return driver_of(raw) == "psycopg" and postgresql_commits.complete(raw, namespace, completions, clock.server_time_offset())

    def lock(self, connection: Any, namespace: str, commands: Sequence[Command], preamble: Sequence[str]) -> None:
        postgresql.lock(connection, namespace, commands, preamble)

    def lock_and_upsert(
        self, connection: Any, namespace: str, commands: Sequence[Command], clock: StoreClock, preamble: Sequence[str]
    ) -> list[Reply | None]:
        offset = clock.server_time_offset()
        return postgresql.lock_and_upsert(connection, namespace, commands, preamble=preamble, clock_offset=offset)

    def read(self, connection: Any, keys: Sequence[Key]) -> dict[Key, StoredEntry]:
        return postgresql.read(connection, keys)

    def server_time(self, connection: Any) -> float:
        return float(run(connection, "SELECT extract(epoch FROM clock_timestamp())").rows[0][0])

    def read_mark(self, connection: Any, preamble: Sequence[str]) -> tuple[float, marks.ServerState, marks.ServerMark | None]:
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
