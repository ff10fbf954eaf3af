"""The tests need no Java, broker or database server, because SQLite stands in for PostgreSQL."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from payment_service import worker

from jmsclient.history import SqlHistory
from jmsclient.testing import Jms

BOOKING = '{"bookingNo":7,"netAmount":12345678901234567.10,"valueDate":[2027,3,1]}'


class PsycopgPlaceholders(sqlite3.Connection):
    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        return super().execute(sql.replace("%s", "?"), parameters)


@pytest.fixture
def database(jms: Jms, tmp_path: Path) -> Iterator[sqlite3.Connection]:
    connect = partial(sqlite3.connect, tmp_path / "test.db", factory=PsycopgPlaceholders)
    with closing(connect()) as connection, SqlHistory(connect, namespace="billing") as history:
        connection.executescript(Path(__file__).with_name("schema.sql").read_text())
        jms.run(worker, history=history)
        yield connection
        jms.stop()


def test_resent_refund_is_booked_and_answered_once(jms: Jms, database: sqlite3.Connection) -> None:
    ids = [jms.send("payments", BOOKING, properties={"_type": "refund", "uuid": "7"}) for _ in range(2)]
    assert [(reply.text, reply.correlation_id) for reply in jms.sent("receipts")] == [('{"bookingNo":7}', ids[0])]
    assert database.execute("SELECT * FROM bookings").fetchall() == [(7, "-12345678901234567.10", "2027-03-01", "python")]


def test_rate_is_stored(jms: Jms, database: sqlite3.Connection) -> None:
    jms.send("topic:///rates", '{"rateNo":1,"validFrom":5097600000}')
    jms.settled()
    assert database.execute("SELECT * FROM rates").fetchall() == [(1, 5097600000, "python")]


def test_ten_failures_suspend_the_trigger(jms: Jms, database: sqlite3.Connection) -> None:
    database.execute("DROP TABLE bookings")
    for _ in range(15):
        jms.send("payments", BOOKING, properties={"_type": "payment"})
    assert len(jms.dead_letters) == 10
    assert worker.triggers["payments"].state == "suspended"
