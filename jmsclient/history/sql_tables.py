"""The definitions of the SQL history's tables. The other names remain only for programs of earlier releases."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.history.entries import Renew
from jmsclient.history.sql.dialect import dialect_named, dialect_of
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.statements import ADD, COPY, DELETE, PARK, PURGE, SELECT, STATES, UNPARK, WRITE
from jmsclient.history.sql.tables import NAMES, create, missing, renewal_key

__all__ = [
    "ADD",
    "COPY",
    "DECIDED",
    "DELETE",
    "NAMES",
    "PARK",
    "PURGE",
    "SELECT",
    "STATES",
    "UNDECIDED",
    "UNPARK",
    "WRITE",
    "create",
    "missing",
    "renewal_key",
    "schema",
    "uses_snapshot",
]

# CROSS JOIN makes SQLite start from the few parked messages, not from all entries. PostgreSQL plans it as any inner join.
_PARKED = """SELECT p.trigger_id, p.id, p.source, e.reason, p.delivery_count, p.parked_at, e.copies, e.owner, e.attempt, p.envelope,
        e.decision, e.decided_by, e.decided_at
    FROM jmsclient_parked p CROSS JOIN jmsclient_entries e
    WHERE e.namespace = p.namespace AND e.trigger_id = p.trigger_id AND e.source = p.source AND e.id = p.id
    AND p.namespace = ? AND (? = '' OR p.trigger_id = ?) AND {} ORDER BY p.parked_at, p.trigger_id, p.id LIMIT ?"""
UNDECIDED = _PARKED.format("(e.state = 'in_doubt' AND e.decision IS NULL OR e.state = 'processing' AND e.lease_until <= ?)")
DECIDED = _PARKED.format("e.decision IS NOT NULL AND e.lease_until <= ?")


def schema(dialect: str) -> list[str]:
    """Generate the history tables' definitions for a migration.

    Args:
        dialect: "postgresql", "mysql" (also for MariaDB) or "sqlite".

    Returns:
        The SQL statements.

    Raises:
        ConfigurationError: The dialect is unsupported.
    """
    return dialect_named(dialect).history_schema()


def uses_snapshot(connection: Any) -> bool:
    """Return whether the open transaction fails if it writes a row that changed after its first query."""
    level = run(connection, "SHOW transaction_isolation").rows[0][0] if dialect_of(connection).has_predicate_locks else None
    return level in ("repeatable read", "serializable")


def is_in_memory(connection: Any) -> bool:
    """Return whether this is an in-memory database, which other connections may not share."""
    return dialect_of(connection).is_in_memory(driver_of(connection))


def set_timeouts(connection: Any, seconds: float) -> None:
    """Limit the time of each statement in a new transaction (TR-49).

    This also sets READ COMMITTED, so that the transaction sees the writes of a lock holder after it has waited for the lock.
    """
    for statement in dialect_of(connection).limit_transaction(driver_of(connection), seconds):
        run(connection, statement)


def lock_entries(connection: Any, keys: Iterable[Key]) -> None:
    """Lock these entries against other writers until the transaction ends."""
    by_namespace: dict[str, list[Renew]] = {}
    for namespace, trigger, source, id_ in keys:
        by_namespace.setdefault(namespace, []).append(Renew(trigger=trigger, source=source, id=id_, token=""))
    for namespace, commands in by_namespace.items():
        dialect_of(connection).lock(driver_of(connection), namespace, commands)


def encode_key(connection: Any, key: Sequence[str]) -> Key:
    """Return a key in the form that this database stores."""
    return tuple(dialect_of(connection).encode_key(key))  # type: ignore[return-value]


def decode_key_part(connection: Any, text: str) -> str:
    """Reverse `encode_key` for one part of a key."""
    return dialect_of(connection).decode_key_part(text)


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
