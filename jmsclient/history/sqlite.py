"""Re-exports `jmsclient.history.sql.sqlite` under its released import path."""

from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.history.sql.sqlite import SqliteHistory

__all__ = ["SqliteHistory"]


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
