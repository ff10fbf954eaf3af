"""Re-exports the SQL history's tables and statements under their released import path."""

from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.history.sql.statements import (
    ADD,
    COPY,
    DECIDED,
    DELETE,
    PARK,
    PURGE,
    SELECT,
    STATES,
    UNDECIDED,
    UNPARK,
    WRITE,
)
from jmsclient.history.sql.tables import NAMES, create, missing, renewal_key, schema, uses_snapshot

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


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
