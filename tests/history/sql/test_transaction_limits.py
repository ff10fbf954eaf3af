"""Tests which lost connections count as a handler that has outlasted one of PostgreSQL's limits (TR-49)."""

import sqlite3

import pytest

from jmsclient.history import SqlHistory
from jmsclient.history.failures import DatabaseDisconnectedError, is_idle_timeout


@pytest.mark.parametrize(("code", "is_limit"), [("25P03", True), ("25P04", True), ("57P01", False), (None, False)])
def test_servers_code_tells_a_limit_from_an_outage(tmp_path, code, is_limit):
    reported = Exception("terminating connection")
    reported.sqlstate = code
    with (
        SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db", check_same_thread=False)) as history,
        pytest.raises(DatabaseDisconnectedError) as raised,
        history.transaction(None),
    ):
        raise DatabaseDisconnectedError("the connection was lost") from reported
    assert is_idle_timeout(raised.value) == ("transaction_timeout" in str(raised.value)) == is_limit
