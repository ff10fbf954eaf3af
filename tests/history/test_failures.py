"""Tests what the error for a failed connection shows of the driver's error."""

import sqlite3
import traceback

import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import SqlHistory


def traceback_after(driver_text):
    def connect():
        raise sqlite3.OperationalError(driver_text)

    with pytest.raises(HistoryUnavailableError, match="cannot connect") as raised, SqlHistory(connect) as history:
        history.claim("orders", "1")
    return "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("quoted", ["user=ada password=s3cret", "ada:s3cret@db", "postgresql://ada:s3cret"])
def test_connection_string_in_a_drivers_error_is_hidden(quoted):
    assert "s3cret" not in traceback_after(f"cannot parse {quoted}")


def test_drivers_error_without_a_connection_string_is_shown():
    assert "database: the server is starting up" in traceback_after("the server is starting up")
