"""Tests the psycopg2 driver on an imitation of its connection."""

from unittest.mock import Mock

from jmsclient.history.sql.postgresql.psycopg2 import Psycopg2Driver


def test_binary_columns_are_read_as_bytes():
    cursor = Mock(description=[("id",), ("body_hash",)], rowcount=2)
    cursor.fetchall.return_value = [("a", memoryview(b"hash").cast("c")), ("b", None)]
    connection = Mock(cursor=lambda: cursor)
    result = Psycopg2Driver(connection, connection).execute("SELECT id, body_hash FROM jmsclient_entries")
    assert result.rows == [("a", b"hash"), ("b", None)]
