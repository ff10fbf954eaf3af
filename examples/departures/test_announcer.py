"""Run with `pytest examples/departures`. No broker is needed."""

import sqlite3
from contextlib import closing
from pathlib import Path

import announcer
import pytest

from jmsclient.testing import Jms


@pytest.fixture(autouse=True)
def ledger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, jms: Jms) -> None:
    """Start the worker with an empty ledger. The `jms` fixture provides the broker and the history."""
    monkeypatch.setattr(announcer, "LEDGER", tmp_path / "ledger.db")
    announcer.prepare_ledger()
    jms.run(announcer.worker)


def announced() -> list[str]:
    with closing(sqlite3.connect(announcer.LEDGER)) as connection:
        return [row[0] for row in connection.execute("SELECT departure FROM announcements ORDER BY departure")]


def test_each_departure_is_announced(jms: Jms) -> None:
    for number in ("AA1", "AA2"):
        jms.send(announcer.QUEUE, {"origin": "JFK"}, properties={"uuid": number})
    jms.settled()
    assert announced() == ["AA1", "AA2"]


def test_duplicate_departure_is_announced_once(jms: Jms) -> None:
    for _ in range(2):
        jms.send(announcer.QUEUE, {"origin": "JFK"}, properties={"uuid": "AA1"})
    jms.settled()
    assert announced() == ["AA1"]


def test_departure_without_uuid_is_dead_lettered(jms: Jms) -> None:
    jms.send(announcer.QUEUE, {"origin": "JFK"})
    (dead,) = jms.dead_letters
    assert dead.properties["JMS_jmsclient_error_type"] == "KeyError"
    assert announced() == []
