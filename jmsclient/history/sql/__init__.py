"""The histories in SQLite, PostgreSQL and MySQL. Read `store.py` first. `databases.py` registers each database's folder."""

from jmsclient.history.sql.store import SqlHistory

__all__ = ["SqlHistory"]
