"""Re-exports `jmsclient.history.sql.rows` under its released import path."""

from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.history.sql.rows import COLUMNS, FIELDS, Key, from_row, list_namespaces, to_row

__all__ = ["COLUMNS", "FIELDS", "Key", "from_row", "list_namespaces", "to_row"]


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
