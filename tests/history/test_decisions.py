"""Tests decisions about messages that an older release has parked (TR-34)."""

import sqlite3
from pathlib import Path

from jmsclient import Status
from jmsclient.history import Claim, open_history
from jmsclient.testing.history_conformance.steps import TRIGGER, abandon, park


def test_messages_parked_in_format_1_file_can_be_decided(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    with open_history(f"sqlite:{path}") as history:
        abandon(history, "1")
        park(history, "1")
    with sqlite3.connect(path) as connection:
        connection.execute("DROP INDEX jmsclient_entries_parked")
        for column in ("decision", "decided_by", "decided_at"):
            connection.execute(f"ALTER TABLE entries DROP COLUMN {column}")
        connection.execute("PRAGMA user_version = 1")
    connection.close()
    with open_history(f"sqlite:{path}") as history:
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert history.exchange([Claim(trigger=TRIGGER, id="1", token="w", decided=True)])[0].done
