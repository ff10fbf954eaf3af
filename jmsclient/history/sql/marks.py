"""Marks that record which database server a history last used, and the rule that detects data loss from them (TR-53).

Marks are rows of `jmsclient_clock`, a table that every release creates and that only SQLite uses for timekeeping. The row with the
highest `clock_offset` is the current mark, and its `boot_id` holds JSON. Rows are only inserted, because the table has no primary
key, and PostgreSQL refuses to update or delete such rows if a publication covers them.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, fields
from typing import Any

from jmsclient.history.sql.drivers import Driver

NOT_DURABLE, ON_DISK, ON_STANDBYS = range(3)
"""The durability levels: where a transaction is stored by the time its commit returns."""
NO_LOSS = 0.0
_WRITE = "INSERT INTO jmsclient_clock (clock_offset, boot_id) VALUES (?, ?)"


@dataclass(frozen=True, kw_only=True, slots=True)
class ServerState:
    """The identity and settings of a server, in PostgreSQL's terms. Times come from the server, in seconds since the epoch."""

    database: str
    """The ids of the cluster, the database and the table of entries. Restoring a dump changes them."""
    timeline: str | None
    """The WAL timeline, which changes with a promotion or a point-in-time recovery. None on a standby."""
    started_at: float
    recovered_to: str | None
    """The log position at which the last recovery ended, or None after a clean start."""
    table_file: int
    """The file node of the table of entries, which changes when the table is truncated or rewritten."""
    durability: int
    standbys: list[int]
    """The ids of the server processes that feed synchronous standbys.

    They change when a standby reconnects, so that a new mark is written.
    """


@dataclass(frozen=True, kw_only=True, slots=True)
class ServerMark:
    """A record of the server's state at `written_at`, and of the history's latest data loss."""

    number: float
    server: ServerState
    written_at: float
    backup_at: float | None
    """The time of the base backup that the server started from: 0 if there was no backup, None if the time is unknown."""
    lost_at: float = NO_LOSS
    cause: str = ""
    trusted: bool = True
    """Whether no entries are assumed to be missing. False from a data loss until `jmsclient history trust` is run."""

    def loss_cause(self, server: ServerState, backup_at: float | None) -> str | None:
        """Return the event, such as a failover or restore, that may have lost entries since this mark was written, or None."""
        old_server = self.server
        if server.database != old_server.database:
            return "was restored from a dump, copied or recreated"
        if server.timeline != old_server.timeline:
            # If the mark was written after this server started, it arrived by replication. The server was then one of the standbys
            # that commits waited for.
            was_synchronous = old_server.durability == ON_STANDBYS and self.written_at >= server.started_at
            return None if was_synchronous else "failed over or was recovered to an earlier time"
        if None not in (backup_at, self.backup_at) and backup_at not in (0, self.backup_at):
            return "was restored from a base backup"
        if old_server.durability == NOT_DURABLE and server.recovered_to not in (None, old_server.recovered_to):
            return "restarted while synchronous_commit was off, or innodb_flush_log_at_trx_commit or sync_binlog was not 1"
        return None


def parse_mark(number: float, mark_json: str | None) -> ServerMark | None:
    """Return the mark that a row of `jmsclient_clock` holds, or None if there is no row."""
    if mark_json is None:
        return None
    stored = json.loads(mark_json)
    stored |= {"number": number, "server": ServerState(**_known_fields(ServerState, stored["server"]))}
    return ServerMark(**_known_fields(ServerMark, stored))


def write_mark(driver: Driver, mark: ServerMark) -> None:
    """Store the current mark. The transaction must call `Dialect.lock_failover_marks` before it reads the previous one."""
    stored = asdict(mark)
    driver.execute(_WRITE, (stored.pop("number"), json.dumps(stored)))


def _known_fields(kind: type, stored: dict[str, Any]) -> dict[str, Any]:
    """Return the stored values that are fields of `kind`, ignoring fields that a later release has added."""
    return {field.name: stored[field.name] for field in fields(kind)}
