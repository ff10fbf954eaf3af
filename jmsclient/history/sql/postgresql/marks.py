"""Reads a PostgreSQL server's state and the history's mark. See `sql/marks.py`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from jmsclient.history.sql.drivers import run
from jmsclient.history.sql.marks import NOT_DURABLE, ON_DISK, ON_STANDBYS, ServerMark, ServerState, parse_mark
from jmsclient.history.sql.postgresql.driver import run_script

LOCK = "SELECT pg_advisory_xact_lock(5065)"
# Every PostgreSQL role may call the functions in this query.
_READ = """SELECT date_part('epoch', clock_timestamp()), clock_offset, boot_id,
        concat_ws('/', system_identifier, (SELECT oid FROM pg_database WHERE datname = current_database()), entries::oid),
        CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
        date_part('epoch', pg_postmaster_start_time()), pg_last_wal_replay_lsn()::text, pg_relation_filenode(entries)::bigint,
        current_setting('synchronous_commit'), current_setting('synchronous_standby_names'),
        ARRAY(SELECT pid FROM pg_stat_get_wal_senders() ORDER BY pid)
    FROM CAST('jmsclient_entries' AS regclass) AS entries, pg_control_system() LEFT JOIN (
        SELECT * FROM jmsclient_clock WHERE left(boot_id, 1) = '{' ORDER BY clock_offset DESC LIMIT 1) AS mark ON true"""
_MAY_READ_BACKUP_LABEL = "SELECT has_function_privilege('pg_stat_file(text, boolean)', 'EXECUTE')"
_READ_BACKUP_TIME = "SELECT coalesce(date_part('epoch', (pg_stat_file('backup_label.old', true)).modification), 0)"


def read_mark(connection: Any, preamble: Sequence[str] = ()) -> tuple[float, ServerState, ServerMark | None]:
    """Run the `preamble` statements, and return a PostgreSQL server's time, its state and the current mark."""
    [row] = run_script(connection, [*preamble, _READ])
    now, number, mark_json, database, timeline, started_at, recovered_to, table_file, commit_mode, standby_names, standbys = row
    durability = _durability(commit_mode, standby_names, len(standbys))
    server = ServerState(
        database=database,
        timeline=timeline,
        started_at=started_at,
        recovered_to=recovered_to,
        table_file=table_file,
        durability=durability,
        standbys=standbys if durability == ON_STANDBYS else [],
    )
    return now, server, parse_mark(number, mark_json)


def read_backup_time(connection: Any) -> float | None:
    """Return the server's `ServerMark.backup_at`, which only a privileged role can read."""
    return run(connection, _READ_BACKUP_TIME).rows[0][0] if run(connection, _MAY_READ_BACKUP_LABEL).rows[0][0] else None


def _durability(commit_mode: str, standby_names: str, standbys: int) -> int:
    """Return the durability level. ON_STANDBYS requires that commits wait for all standbys, because any standby may be promoted."""
    if commit_mode == "off":
        return NOT_DURABLE
    count = re.match(r"(?i)\s*(?:any|first)?\s*(\d+)\s*\(", standby_names)
    required_standbys = int(count[1]) if count else 1
    return ON_STANDBYS if commit_mode != "local" and standby_names.strip() and standbys <= required_standbys else ON_DISK
