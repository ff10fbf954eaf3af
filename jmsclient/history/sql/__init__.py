"""The histories in SQLite, PostgreSQL and MySQL. Read `store.py` first."""

from jmsclient.history.sql.store import SqlHistory

__all__ = ["SqlHistory"]
