"""Tests `jmsclient in-doubt list|show|decide` on parked messages, with text and JSON output (TR-34)."""

from __future__ import annotations

import json
import signal
from typing import TYPE_CHECKING

import pytest

from jmsclient.history import Join, open_history
from jmsclient.history.tokens import new_token
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from tests.support.cli import json_lines

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

HISTORY = ("--history", "sqlite:history.db")


def park(jmsclient: CommandLine, trigger: str, key: str, *, body: str = "tea", namespace: str = "default") -> None:
    content = PlainContent(
        kind=MessageKind.TEXT,
        body=body,
        message_id="ID:1",
        destination="queue:///orders",
        properties={"uuid": key, "n": 5},
        content_type="application/json" if body.startswith("{") else None,
    )
    with open_history(f"sqlite:{jmsclient.folder / 'history.db'}", namespace=namespace) as history:
        history.park(trigger, key, source="uuid", token=new_token(), envelope=encode(content), reason="abandoned", delivery_count=2)


@pytest.fixture
def parked(jmsclient: CommandLine) -> CommandLine:
    park(jmsclient, "queue:///orders", "order-17")
    park(jmsclient, "queue:///orders", "order-[18]", body="\x1b[31mred\x07")
    park(jmsclient, "billing", "order-17")
    park(jmsclient, "queue:///orders", "elsewhere", namespace="shop")
    return jmsclient


@pytest.mark.parametrize(("body", "shown"), [('{"a": [1]}', {"a": [1]}), ("{tea", "{tea")])
def test_show_parses_json_body_or_falls_back_to_text(jmsclient: CommandLine, body: str, shown: object) -> None:
    park(jmsclient, "queue:///orders", "17", body=body)
    assert json.loads(jmsclient("in-doubt", "show", "17", *HISTORY, "--format", "json").stdout)["body"] == shown


def test_list_prints_one_table_row_per_message(parked: CommandLine) -> None:
    result = parked("in-doubt", "list", *HISTORY)
    assert result.returncode == 0, result.stderr
    head, *rows = result.stdout.splitlines()
    assert head.split() == ["trigger", "id", "reason", "count", "age", "copies", "next"]
    assert [row.split()[:4] for row in rows] == [
        ["orders", "order-17", "abandoned", "2"],
        ["orders", "order-[18]", "abandoned", "2"],
        ["billing", "order-17", "abandoned", "2"],
    ]


def test_list_as_json_filters_by_trigger(parked: CommandLine) -> None:
    result = parked("in-doubt", "list", "--trigger", "billing", "--format", "json", JMSCLIENT_HISTORY=HISTORY[1])
    assert result.returncode == 0, result.stderr
    (row,) = json_lines(result.stdout)
    assert (row["trigger"], row["id"], row["id_source"], row["delivery_count"], row["copies"]) == (
        "billing",
        "order-17",
        "uuid",
        2,
        0,
    )


def test_list_filters_by_namespace(parked: CommandLine) -> None:
    result = parked("in-doubt", "list", "--namespace", "shop", "--format", "json", *HISTORY)
    assert [row["id"] for row in json_lines(result.stdout)] == ["elsewhere"]


@pytest.mark.parametrize("key", ["a\nb", "\x1b[31mred", "a\\nb", "tab\t", "ünïcödé"])
@pytest.mark.slow
def test_unprintable_id_is_accepted_in_its_escaped_form(jmsclient: CommandLine, key: str) -> None:
    park(jmsclient, "queue:///orders", key)
    shown = jmsclient("in-doubt", "list", *HISTORY).stdout.splitlines()[1].split()[1]
    assert jmsclient("in-doubt", "show", shown, *HISTORY).returncode == 0
    result = jmsclient("in-doubt", "decide", shown, "--duplicate", *HISTORY)
    assert result.returncode == 0, result.stderr
    with open_history(f"sqlite:{jmsclient.folder / 'history.db'}") as history:
        assert [entry.id for entry in history.decided()] == [key]


def test_empty_list_prints_a_notice(parked: CommandLine) -> None:
    result = parked("in-doubt", "list", "--trigger", "other", *HISTORY)
    assert (result.returncode, result.stdout) == (0, "no In Doubt messages of trigger other\n")


def test_show_prints_body_headers_and_properties(parked: CommandLine) -> None:
    result = parked("in-doubt", "show", "order-17", "--trigger", "billing", "--format", "json", *HISTORY)
    assert result.returncode == 0, result.stderr
    shown = json.loads(result.stdout)
    assert shown["body"] == "tea"
    assert shown["properties"] == {"uuid": "order-17", "n": 5, "JMSXDeliveryCount": shown["delivery_count"]}
    assert (shown["message_id"], shown["destination"], shown["kind"]) == ("ID:1", "queue:///orders", "TEXT")


def test_show_prints_plain_queue_names_for_people(parked: CommandLine) -> None:
    shown = parked("in-doubt", "show", "order-17", "--trigger", "orders", *HISTORY).stdout
    assert [line.split() for line in shown.splitlines() if "orders" in line] == [["trigger", "orders"], ["destination", "orders"]]


def test_show_escapes_terminal_control_characters(parked: CommandLine) -> None:
    result = parked("in-doubt", "show", "order-[18]", *HISTORY)
    assert result.returncode == 0, result.stderr
    assert "\x1b" not in result.stdout
    assert "\\x1b[31mred\\x07" in result.stdout


def test_show_of_an_ambiguous_id_requires_the_trigger(parked: CommandLine) -> None:
    result = parked("in-doubt", "show", "order-17", *HISTORY)
    assert result.returncode == 2
    assert "--trigger" in result.stderr
    assert "billing" in result.stderr


def test_show_of_an_unknown_id_fails(parked: CommandLine) -> None:
    result = parked("in-doubt", "show", "order-99", *HISTORY)
    assert result.returncode == 1
    assert result.stderr.startswith("jmsclient: no message 'order-99' is In Doubt; only namespace 'default' was searched")


def test_invalid_history_file_is_not_modified(jmsclient: CommandLine) -> None:
    path = jmsclient.write("history.db", "not a database, but long enough to look at " * 40)
    before = path.read_bytes()
    result = jmsclient("in-doubt", "list", *HISTORY)
    assert result.returncode == 2
    assert result.stderr.count("\n") == 1
    assert "history.db" in result.stderr
    assert path.read_bytes() == before


def test_decide_records_the_user_and_the_time(parked: CommandLine) -> None:
    result = parked("in-doubt", "decide", "order-17", "--new", "--by", "ada", "--trigger", "billing", *HISTORY)
    assert (result.returncode, result.stdout) == (0, "billing order-17: new, decided by ada\n"), result.stderr
    duplicate = parked("in-doubt", "decide", "order-[18]", "--duplicate", *HISTORY)
    assert duplicate.returncode == 0, duplicate.stderr
    listed = parked("in-doubt", "list", "--format", "json", *HISTORY)
    assert [(letter["trigger"], letter["id"]) for letter in json_lines(listed.stdout)] == [("queue:///orders", "order-17")]
    decided = parked("in-doubt", "list", "--decided", "--format", "json", *HISTORY)
    by_id = {row["id"]: row for row in json_lines(decided.stdout)}
    assert (by_id["order-17"]["decision"], by_id["order-17"]["decided_by"]) == ("new", "ada")
    assert by_id["order-17"]["decided"] >= 0
    assert by_id["order-[18]"]["decision"] == "duplicate"
    assert "@" in by_id["order-[18]"]["decided_by"]
    head, *rows = parked("in-doubt", "list", "--decided", *HISTORY).stdout.splitlines()
    assert head.split() == ["trigger", "id", "reason", "count", "age", "copies", "decision", "by", "decided", "next"]
    assert len(rows) == 2
    shown = parked("in-doubt", "show", "order-17", "--trigger", "billing", "--format", "json", *HISTORY)
    assert json.loads(shown.stdout)["decided_by"] == "ada"


@pytest.mark.parametrize("flags", [(), ("--new", "--duplicate"), ("--duplicate", "--new")], ids=str)
def test_decide_requires_exactly_one_decision(parked: CommandLine, flags: tuple[str, ...]) -> None:
    result = parked("in-doubt", "decide", "order-[18]", *flags, *HISTORY)
    assert (result.returncode, result.stdout) == (2, "")
    assert "--new" in result.stderr
    assert "--duplicate" in result.stderr
    assert parked("in-doubt", "list", "--decided", *HISTORY).stdout == "no decided messages are waiting\n"


def test_decide_changes_nothing_if_any_id_is_unknown(parked: CommandLine) -> None:
    result = parked("in-doubt", "decide", "order-[18]", "order-99", "--new", *HISTORY)
    assert (result.returncode, result.stdout) == (1, "")
    assert "order-99" in result.stderr
    assert parked("in-doubt", "list", "--decided", *HISTORY).stdout == "no decided messages are waiting\n"


@pytest.mark.slow
def test_running_worker_applies_decisions(jmsclient: CommandLine) -> None:
    park(jmsclient, "queue:///orders", "order-17")
    park(jmsclient, "queue:///orders", "order-18")
    jmsclient.write(
        "app.py",
        """
from jmsclient import Worker

worker = Worker("embedded:in-doubt?private=yes", history="sqlite:history.db")


@worker.trigger("queue:///orders")
def book(body: str) -> None:
    print("booked", body, flush=True)
""",
    )
    running = jmsclient.start("run", "app:worker")
    running.wait_for("runs orders")
    for key, decision in (("order-17", "--new"), ("order-18", "--duplicate")):
        assert jmsclient("in-doubt", "decide", key, decision, *HISTORY).returncode == 0
    running.wait_for("booked tea")
    running.wait_for("was marked", times=2)
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0
    assert running.text().count("booked") == 1
    assert jmsclient("in-doubt", "list", "--decided", *HISTORY).stdout == "no decided messages are waiting\n"


def test_show_of_a_join_set_lists_its_members(jmsclient: CommandLine) -> None:
    with open_history(f"sqlite:{jmsclient.folder / 'history.db'}") as history:
        for place in ("a", "b"):
            content = PlainContent(kind=MessageKind.TEXT, body=f"from {place}", message_id=place, destination=place)
            history.exchange(
                [
                    Join(
                        trigger="booking",
                        id="x",
                        source="activation",
                        token="activation",
                        place=place,
                        member=place,
                        envelope=encode(content),
                        needed=2,
                    )
                ]
            )
    result = jmsclient("in-doubt", "show", "x", "--format", "json", *HISTORY)
    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)["body"] == ["from a", "from b"]


def test_id_with_two_sources_requires_the_source_option(parked: CommandLine) -> None:
    with open_history(f"sqlite:{parked.folder / 'history.db'}") as history:
        content = PlainContent(kind=MessageKind.TEXT, body="other", message_id="order-17", destination="queue:///orders")
        history.park("billing", "order-17", token=new_token(), envelope=encode(content), reason="abandoned")
    refused = parked("in-doubt", "decide", "order-17", "--new", "--trigger", "billing", *HISTORY)
    assert refused.returncode == 2
    assert "--source" in refused.stderr
    shown = parked("in-doubt", "show", "order-17", "--trigger", "billing", "--source", "JMSMessageID", "--format", "json", *HISTORY)
    assert json.loads(shown.stdout)["body"] == "other"
    result = parked("in-doubt", "decide", "order-17", "--new", "--trigger", "billing", "--source", "uuid", *HISTORY)
    assert result.returncode == 0, result.stderr
    remaining = json_lines(parked("in-doubt", "list", "--trigger", "billing", "--format", "json", *HISTORY).stdout)
    assert [row["id_source"] for row in remaining] == ["JMSMessageID"]
