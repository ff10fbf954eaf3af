"""The tables of the history and the outbox on MySQL and MariaDB. All text is in binary columns, which no collation applies to."""

from __future__ import annotations

from jmsclient.history.sql.mysql.driver import NAME_BYTES
from jmsclient.history.sql.statements import KEY_INDEX, ORDER_COLUMNS, ORDER_INDEX, PARKED_INDEX

TABLE_OF_INDEX = {"jmsclient_entries_expire": "jmsclient_entries", KEY_INDEX: "jmsclient_outbox"}
"""The table whose definition includes each index. MySQL has no CREATE INDEX IF NOT EXISTS."""


def _table(name: str, key_columns: dict[str, int], rest: str) -> str:
    """Return a table's definition.

    Without a strict SQL mode, the server truncates a long value, so that two keys could become one. Each key column therefore has
    one spare byte, and a constraint refuses the values that reach it.
    """
    columns = "".join(f"{column} VARBINARY({size + 1}) NOT NULL, " for column, size in key_columns.items())
    checks = "".join(
        f", CONSTRAINT jmsclient_{name}_{column}_length CHECK (LENGTH({column}) <= {size})" for column, size in key_columns.items()
    )
    return f"CREATE TABLE IF NOT EXISTS jmsclient_{name} ({columns}{rest}{checks}) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"


_KEY = {name: NAME_BYTES[name] for name in ("namespace", "trigger_id", "source", "id")}
_PRIMARY_KEY = "PRIMARY KEY (namespace, trigger_id, source, id)"
_QUEUE = {name: NAME_BYTES[name] for name in ("namespace", "trigger_id", "destination")}
# This index also finds expired leases. It replaces jmsclient_entries_leases, so that a claim has no further index to update.
PARKED_KEY = f"INDEX {PARKED_INDEX} (state, namespace, trigger_id, decision(16), lease_until, source, id)"

HISTORY = (
    _table(
        "entries",
        _KEY,
        f"""state VARBINARY(32) NOT NULL, token BLOB NOT NULL, fencing_token BIGINT NOT NULL, lease_until DOUBLE,
        attempt INTEGER NOT NULL, started_at DOUBLE NOT NULL, updated_at DOUBLE NOT NULL, expires_at DOUBLE NOT NULL,
        made_over LONGBLOB, left_by BLOB, outcome LONGBLOB, reason LONGBLOB, owner LONGBLOB, body_hash LONGBLOB,
        copies INTEGER NOT NULL, version INTEGER NOT NULL, decision BLOB, decided_by LONGBLOB, decided_at DOUBLE,
        revision BIGINT NOT NULL DEFAULT 0, {_PRIMARY_KEY},
        INDEX jmsclient_entries_expire (expires_at), {PARKED_KEY}""",
    ),
    # CONCAT returns NULL if a join set outgrows max_allowed_packet. Unlike NOT NULL, a constraint refuses that in any SQL mode.
    _table(
        "parked",
        _KEY,
        f"""parked_at DOUBLE NOT NULL, delivery_count INTEGER NOT NULL, envelope LONGBLOB, {_PRIMARY_KEY},
        CONSTRAINT jmsclient_parked_envelope_within_max_allowed_packet CHECK (envelope IS NOT NULL)""",
    ),
    _table("clock", {}, "boot_id BLOB NOT NULL, clock_offset DOUBLE NOT NULL PRIMARY KEY"),
    _table(
        "notices",
        {"namespace": 1500, "subject": 500, "name": 1000},
        "text LONGBLOB NOT NULL, posted_at DOUBLE NOT NULL, expires_at DOUBLE NOT NULL, PRIMARY KEY (namespace, subject, name)",
    ),
)
OUTBOX = (
    _table(
        "outbox",
        _QUEUE,
        f"""id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY, state VARBINARY(32) NOT NULL DEFAULT 'waiting', order_key BLOB NOT NULL,
        stored_at DOUBLE NOT NULL, reason LONGBLOB, envelope LONGBLOB NOT NULL,
        INDEX {ORDER_INDEX} {ORDER_COLUMNS}, INDEX {KEY_INDEX} (state, order_key(255))""",
    ),
    _table(
        "outbox_leases",
        _QUEUE,
        "owner BLOB NOT NULL, lease_until DOUBLE NOT NULL, PRIMARY KEY (namespace, trigger_id, destination)",
    ),
)
