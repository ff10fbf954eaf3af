"""`jmsclient history list` prints each key once, in the order of time, and says on standard error what it cannot know."""

import csv
import io
import sys
import time

import pytest

from jmsclient import HistoryUnavailableError
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.history.sql.sqlite import SqliteHistory
from tests.support.cli import json_lines


@pytest.fixture
def history(tmp_path, capsys):
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as store:
        for trigger, key, source, outcome in [
            ("queue:///orders", "007", "uuid", "done"),
            ("bills", "=1+1", "key", "dead_lettered"),
            ("queue:///orders", "007", "key", "corrected"),
            ("queue:///orders", "007#ab", "id_reused", "done"),
        ]:
            store.complete(trigger, key, source=source, token="a", outcome=outcome)
            time.sleep(0.002)
    return lambda *arguments: (main(["history", *arguments, "--history", url]), *capsys.readouterr())


def test_table_names_the_triggers_and_the_gaps_do_not_fail_it(history):
    code, out, err = history("list", "--since", "1h")
    assert [row.split()[:3] for row in out.splitlines()[:4]] == [
        ["trigger", "key", "state"],
        ["bills", "=1+1", "dead-lettered"],
        ["orders", "007", "corrected"],
        ["orders", "007#ab", "completed"],
    ]
    assert (code, "history_ttl" in err, "dead-letters list" in err, "so far" in err) == (0, True, True, False)


def test_json_has_the_fields_of_show_and_a_correction_names_its_key(history):
    [listed] = json_lines(history("list", "--trigger", "orders", "--state", "completed", "--state=parked", "--format=json")[1])
    [shown] = json_lines(history("show", "007#ab", "--trigger", "orders", "--format=json")[1])
    assert (listed.keys(), listed["reused_key"], shown["reused_key"]) == (shown.keys(), "007", "007")


def test_csv_keeps_text_and_has_its_header_without_rows(history):
    header, *rows = csv.reader(io.StringIO(history("list", "--format=csv")[1]))
    assert [(row[0], row[-1]) for row in rows] == [("'=1+1", ""), ("'007", ""), ("007#ab", "'007")]
    code, out, _ = history("list", "--before", "2020-01-31", "--format=csv")
    assert (code, list(csv.reader(io.StringIO(out)))) == (0, [header])


def test_mistyped_trigger_gets_a_hint(history):
    code, out, err = history("list", "--trigger", "order")
    assert (code, out, "these triggers do: 'bills', 'orders'" in err) == (0, "", True)


@pytest.mark.parametrize("arguments", [("--since", "soon"), ("--state", "done"), ("--since", "1h", "--before", "2h")])
def test_invalid_selection_is_a_usage_error(history, arguments):
    assert history("list", *arguments)[:2] == (2, "")


def test_failed_scan_prints_nothing_and_exits_with_1(history, monkeypatch):
    def scan_entries(*_):
        yield from ()
        raise HistoryUnavailableError("it is down")

    monkeypatch.setattr(SqliteHistory, "scan_entries", scan_entries)
    assert history("list", "--format=csv")[:2] == (1, "")


def test_long_run_shows_its_progress_only_on_a_terminal(history, monkeypatch):
    monkeypatch.setattr("jmsclient.cli.progress.INTERVAL", 0.0)
    assert "so far" not in history("list")[2]
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    err = history("list")[2]
    assert ("entries read: 4 so far" in err, "keys written: 3 so far" in err) == (True, True)
