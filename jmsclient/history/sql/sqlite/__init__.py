"""SQLite: the dialect and driver for `SqlHistory`, and `SqliteHistory`, which has a file format of its own."""

from jmsclient.history.sql.sqlite.history import SWEEP_BATCH_SIZE, SqliteHistory

__all__ = ["SWEEP_BATCH_SIZE", "SqliteHistory"]
