"""`jmsclient demo` neither loses nor repeats a departure, although its worker is killed several times."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest

from jmsclient.cli.demo import DemoEndpoints, departure_id, reconcile
from jmsclient.history import DocumentHistory

COMMAND = [sys.executable, "-m", "jmsclient", "demo"]
DEMO = ["--seed", "7", "--keep"]


def assert_balanced(result: subprocess.CompletedProcess[str]) -> None:
    """Assert that the demo's summary reports every departure as either announced once or parked."""
    assert result.returncode == 0, result.stdout + result.stderr
    totals = dict(re.findall(r"│ (.+?) +│ +(\d+) │", result.stdout))
    assert totals["departures"] == "2699"
    assert totals["announced twice"] == "0"
    assert totals["lost (neither announced nor parked)"] == "0"
    assert totals["left on the queue"] == "0"
    assert totals["worker killed"] == "3"
    assert totals["findings in the worker's journal"] == "0"
    assert "the books balance" in result.stdout
    once, parked = (int(totals[name]) for name in ("announced exactly once", "parked as In Doubt: a person decides"))
    assert f"{once:,} announced once, {parked:,} parked for review" in result.stdout
    assert once + parked == 2699


@pytest.mark.parametrize(
    ("announcements", "is_parked", "outcome", "balanced"),
    [
        (1, False, "1 announced once, 0 parked for review", True),
        (0, True, "0 announced once, 1 parked for review", True),
        (1, True, "0 announced once, 1 parked for review", True),
        (0, False, "0 announced once, 0 parked for review, 1 lost", False),
        (2, False, "0 announced once, 0 parked for review, 1 announced twice", False),
        (2, True, "0 announced once, 0 parked for review, 1 announced twice", False),
    ],
)
def test_departure_is_counted_under_one_outcome(
    announcements: int, is_parked: bool, outcome: str, balanced: bool, tmp_path: Path
) -> None:
    row = {"carrier": "UA", "flight": "1", "date": "2013-01-01", "origin": "LGA"}
    with closing(sqlite3.connect(tmp_path / "ledger.db")) as ledger, ledger:
        ledger.execute("CREATE TABLE announcements (departure TEXT)")
        ledger.executemany("INSERT INTO announcements VALUES (?)", [(departure_id(row),)] * announcements)
    (tmp_path / "journal.jsonl").touch()
    history = Mock(spec=DocumentHistory)
    history.in_doubt.return_value = [Mock(id=departure_id(row))] if is_parked else []
    endpoints = DemoEndpoints("embedded:", "queue:///departures", "queue:///DLQ", 0.0)

    result = reconcile(tmp_path, endpoints, history, [row], messages=1, kills=3)

    assert (result.outcome, result.balanced) == (outcome, balanced)
    assert result.parked_after_announcement == (is_parked and announcements == 1)


@pytest.mark.rule("TR-37")
@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize("history", ["sqlite", pytest.param("redis", marks=pytest.mark.real)])
def test_every_departure_is_announced_exactly_once(history: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    command = [*COMMAND, *DEMO, str(tmp_path / "demo")]
    if history == "redis":
        command += ["--history", str(request.getfixturevalue("redis_url"))]
    assert_balanced(subprocess.run(command, capture_output=True, text=True, timeout=200, check=False))
    assert (tmp_path / "demo" / "shop.db").is_file(), "without --broker the messages are in the embedded one"


@pytest.mark.rule("TR-37")
@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(240)
def test_every_departure_is_announced_exactly_once_on_artemis(artemis_url: str, redis_url: str, tmp_path: Path) -> None:
    command = [*COMMAND, *DEMO, str(tmp_path / "demo"), "--broker", artemis_url, "--history", redis_url]
    result = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert_balanced(result)
    assert not (tmp_path / "demo" / "shop.db").exists(), "the messages are on the broker only"
    password = urlsplit(artemis_url).password or "a password that it has not"
    assert password not in result.stdout + result.stderr + (tmp_path / "demo" / "worker.log").read_text(encoding="utf-8")


@pytest.mark.slow
def test_unreachable_broker_is_reported_without_the_password(tmp_path: Path) -> None:
    command = [*COMMAND, *DEMO, str(tmp_path / "demo"), "--broker", "amqp://user:secret@127.0.0.1:1"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1
    assert "127.0.0.1:1" in result.stderr
    assert "secret" not in result.stdout + result.stderr
    assert not (tmp_path / "demo" / "worker.log").exists(), "no worker is started for nothing"
