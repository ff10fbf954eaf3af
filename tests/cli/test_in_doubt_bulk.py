"""Tests `jmsclient in-doubt decide --all`: its filters, preview and progress (TR-34)."""

import json
import time

import click
import pytest

from jmsclient.cli.main import main
from jmsclient.cli.parked_selection import ParkedSelection
from jmsclient.history import Claim, open_history

ORDERS = "queue:///orders"


@pytest.fixture
def history(tmp_path, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_HISTORY", url := f"sqlite:{tmp_path / 'history.db'}")
    with open_history(url) as opened:
        for trigger, id_, reason in ((ORDERS, "a", "abandoned"), (ORDERS, "b", "timeout"), ("mail", "c", "abandoned")):
            opened.park(trigger, id_, source="uuid", token="t", envelope=b"", reason=reason)
        yield opened


def undecided(history):
    return "".join(sorted(message.id for message in history.in_doubt()))


@pytest.mark.parametrize(
    ("options", "remaining"),
    [
        ("", ""),
        ("--trigger orders", "c"),
        ("--reason abandoned", "b"),
        ("--trigger orders --reason abandoned --since 1h", "bc"),
        ("--before 1h", "abc"),
        ("--source JMSMessageID", "abc"),
        ("--dry-run", "abc"),
    ],
)
def test_filters_select_the_messages_to_decide(history, options, remaining):
    assert main(["in-doubt", "decide", "--all", "--new", "--yes", *options.split()]) == 0
    assert undecided(history) == remaining


def test_only_previewed_messages_that_are_still_undecided_are_decided(history, monkeypatch, capsys):
    def confirm(*_, **__):
        assert "to decide as duplicate: 1 of orders (timeout)" in capsys.readouterr().out
        history.decide(ORDERS, "a", "new", "bob", source="uuid")
        history.park(ORDERS, "d", source="uuid", token="t", envelope=b"", reason="timeout")

    monkeypatch.setattr(click, "confirm", confirm)
    monkeypatch.setattr("jmsclient.cli.progress.INTERVAL", 0.0)
    assert main(["in-doubt", "decide", "--all", "--duplicate"]) == 0
    assert undecided(history) == "d"
    assert history.get(ORDERS, "a").decision == "new"
    skipped = "skipping orders a, which changed after it was selected: bob has decided: run it again\n"
    assert capsys.readouterr().err == skipped + "".join(f"deciding: {number} of 3\n" for number in (1, 2, 3))


def test_later_listing_keeps_only_the_unchanged_messages_of_the_preview(history):
    with ParkedSelection() as selection:
        for message in history.in_doubt():
            selection.add(message)
        history.decide(ORDERS, "a", "duplicate", "bob", source="uuid")
        history.park(ORDERS, "d", source="uuid", token="t", envelope=b"", reason="timeout")
        assert sorted(message.id for message in selection.among([*history.in_doubt(), *history.decided()])) == ["b", "c"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--new", "either IDs or --all"),
        ("a --all --new", "either IDs or --all"),
        ("a --new --reason timeout", "cannot be combined with IDs"),
        ("--all --send-again --yes", "add --reason send_in_doubt"),
    ],
)
def test_unclear_selection_decides_nothing(history, capsys, arguments, expected):
    assert main(["in-doubt", "decide", *arguments.split()]) != 0
    assert expected in capsys.readouterr().err
    assert undecided(history) == "abc"


def test_long_lists_and_decisions_work_page_by_page(history, monkeypatch, capsys):
    monkeypatch.setattr("jmsclient.cli.output.MAX_WRAPPED_ROWS", 2)
    monkeypatch.setattr("jmsclient.cli.parked_selection.PAGE_SIZE", 2)
    monkeypatch.setattr("jmsclient.cli.parked_selection.MAX_MEMORY_BYTES", 1)
    history.park(ORDERS, "d\n{}", source="uuid", token="t", envelope=b"", reason="timeout")
    assert main(["in-doubt", "list"]) == 0
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()] == ["id", "a", "b", "c", r"d\n{}"]
    assert main(["in-doubt", "decide", "--all", "--new", "--yes", "--by", "ada"]) == 0
    assert capsys.readouterr().out.count("new, decided by ada") == 4
    assert [message.id for message in history.decided()] == ["a", "b", "c", "d\n{}"]


def test_message_that_ran_and_was_parked_again_after_the_preview_is_not_decided(history, monkeypatch):
    def confirm(*_, **__):
        history.decide(ORDERS, "a", "new", "bob", source="uuid")
        assert history.exchange([Claim(trigger=ORDERS, id="a", source="uuid", token="run", decided=True)])[0].done
        history.park(ORDERS, "a", source="uuid", token="run", envelope=b"", reason="failed")

    monkeypatch.setattr(click, "confirm", confirm)
    assert main(["in-doubt", "decide", "--all", "--duplicate"]) == 0
    assert undecided(history) == "a"


@pytest.mark.parametrize(("id_", "typed"), [("a", "a"), ("é\x1b\n", r"é\x1b\n"), ("x\\n\n", r"x\n\n")])
def test_one_id_is_looked_up_without_listing_the_others(history, monkeypatch, id_, typed):
    history.park(ORDERS, id_, source="uuid", token="t", envelope=b"", reason="timeout")
    if "\\" not in id_:  # only an id with both a backslash and a control character is ambiguous
        monkeypatch.setattr(type(history), "list_parked", None)
    assert main(["in-doubt", "decide", typed, "--new"]) == 0
    assert history.get(ORDERS, id_).decision == "new"


def test_slow_command_decides_every_message(history, monkeypatch):
    def slow_add(selection, message, add=ParkedSelection.add):
        now = time.time()
        monkeypatch.setattr(time, "time", lambda: now + 60)
        add(selection, message)

    monkeypatch.setattr(ParkedSelection, "add", slow_add)
    assert main(["in-doubt", "decide", "--all", "--new", "--yes", "--trigger", "orders"]) == 0
    assert undecided(history) == "c"


def test_json_list_has_the_time_of_parking(history, capsys):
    assert main(["in-doubt", "list", "--format", "json"]) == 0
    rows = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [row["parked_at"] for row in rows] == [pytest.approx(time.time(), abs=60)] * 3
