"""SQLite: the dialect and driver for `SqlHistory`, and `SqliteHistory`, which has a file format of its own."""

from jmsclient.history.sql.sqlite.history import SqliteHistory
from jmsclient.history.sql.store import SWEEP_BATCH_SIZE

__all__ = ["SWEEP_BATCH_SIZE", "SqliteHistory"]
