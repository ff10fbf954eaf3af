"""`jmsclient history show` prints the report of several keys as a table, JSON or CSV."""

import csv
import io

import pytest

from jmsclient.cli.history_report import spreadsheet_text
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.history.steps import Ledger, StoredStep
from tests.support.cli import json_lines

FORMULA = '=HYPERLINK("x"),\n1'


@pytest.fixture
def show(tmp_path, capsys, monkeypatch):
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as history:
        for key in ("1", " grüße "):
            history.complete("queue:///orders", key, source="key", token="a")
        history.exchange([Ledger(steps={"pay": StoredStep("done", 1.0, "A1")}).replacement("queue:///orders", "1")])
        history.park("queue:///orders", FORMULA, token="a", envelope=b"x", reason="abandoned")
        history.decide("orders", FORMULA, "new", "@ada")

    def show(*arguments, stdin="", encoding="utf-8"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin.encode(encoding))))
        return main(["history", "show", *arguments, "--trigger", "orders", "--history", url]), capsys.readouterr().out

    return show


def test_table_has_a_row_for_each_key_and_explains_no_record(show):
    code, out = show("2", "1", "3")
    _, missing, completed, _, note = out.splitlines()
    assert (code, missing.split(), completed.split()[:4]) == (1, ["2", "no", "record"], ["1", "completed", "done", "1"])
    assert "pay done" in completed
    assert note.startswith("no record: The message may have been handled")


@pytest.mark.parametrize(("arguments", "keys"), [((), ["1", " grüße "]), (("1", "-"), ["1", "1", " grüße "])])
def test_keys_come_from_standard_input(show, arguments, keys):
    code, out = show(*arguments, "--format", "json", stdin="\ufeff1\r\n\r\n grüße \n")
    rows = json_lines(out)
    assert (code, [(row["key"], row["state"]) for row in rows]) == (0, [(key, "completed") for key in keys])
    assert rows[0]["steps"][0]["result"] == "A1"


@pytest.mark.parametrize(("encoding", "newline"), [("utf-16-le", "\r\n"), ("utf-16-be", "\n"), ("utf-8", "\r")])
def test_keys_may_be_saved_by_powershell_or_a_spreadsheet(show, encoding, newline):
    code, out = show("--format", "json", stdin=f"\ufeff1{newline} grüße {newline}", encoding=encoding)
    assert (code, [row["key"] for row in json_lines(out)]) == (0, ["1", " grüße "])


@pytest.mark.parametrize(("encoding", "keys"), [("cp1252", "1\r\n grüße \r\n"), ("utf-16-le", "1\r\n")])
def test_keys_in_an_unknown_encoding_are_refused_instead_of_having_no_record(show, encoding, keys):
    assert show(stdin=keys, encoding=encoding) == (2, "")


def test_empty_input_is_refused(show):
    assert show() == (2, "")


def test_csv_has_the_fields_of_json_and_no_formula(show):
    completed, decided = csv.DictReader(io.StringIO(show("1", FORMULA, "--format", "csv")[1]))
    assert [*completed, "others"] == list(json_lines(show("1", "--format", "json")[1])[0])
    assert (completed["key"], completed["state"], '"A1"' in completed["steps"]) == ("1", "completed", True)
    assert (decided["key"], decided["decision"], decided["decided_by"]) == ('\'=HYPERLINK("x"),\\n1', "new", "'@ada")


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1", "@a", "  =a", "'a", "007", "1e5", "1.50", "1" * 16, "3-4", "TRUE"])
def test_text_that_a_spreadsheet_would_change_is_marked(text):
    assert spreadsheet_text(text) == f"'{text}"


@pytest.mark.parametrize("text", ["", "0", "81", "order-17", "a=b", "2027-01-09T03:24:34.979+00:00"])
def test_other_text_is_unchanged(text):
    assert spreadsheet_text(text) == text
