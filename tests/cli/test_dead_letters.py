"""Tests `jmsclient dead-letters`: listing failed messages with their reasons, and retrying them (TR-45, TR-70)."""

from __future__ import annotations

import json
import re
import signal
import time
from typing import TYPE_CHECKING

import pytest

from jmsclient import connect
from tests.support.cli import STORE, json_lines

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

APP = """
from jmsclient import Worker

worker = Worker("{url}", history="sqlite:history.db")


@worker.trigger("queue:///orders", concurrency=2)
def book(order: str) -> None:
    print(f"began {{order}}\\n", end="", flush=True)  # in one piece, beside others
    if {bug} and order.startswith("bad"):
        raise KeyError("no price")
    print(f"booked {{order}}\\n", end="", flush=True)
"""


def run_worker(jmsclient: CommandLine, *, bug: bool, until: str, times: int = 1) -> str:
    """Run the worker until it has printed `until` the given number of times, and return its output."""
    jmsclient.write("app.py", APP.format(url=STORE, bug=bug))
    worker = jmsclient.start("run", "app:worker", "--log-level", "error")
    worker.wait_for(until, times)
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    return worker.text()


@pytest.fixture
def failed(jmsclient: CommandLine) -> CommandLine:
    """Dead-letter three messages and stop the worker."""
    for body in ("bad 1", "good", "bad 2", "bad 3"):
        assert jmsclient("send", "orders", body, "--url", STORE).returncode == 0
    run_worker(jmsclient, bug=True, until="began", times=4)
    return jmsclient


def list_dead_letters(jmsclient: CommandLine, *arguments: str) -> list[dict[str, str]]:
    result = jmsclient("dead-letters", "list", "--url", STORE, "--format", "json", *arguments)
    assert result.returncode == 0, result.stderr
    return json_lines(result.stdout)


@pytest.mark.slow
def test_from_option_excludes_dead_letters_of_other_queues(failed: CommandLine) -> None:
    foreign = ["--property", "uuid=theirs", "--property", "JMS_jmsclient_original_destination=queue:///mails"]
    assert failed("send", "DLQ", "hello", *foreign, "--url", STORE).returncode == 0
    assert len(list_dead_letters(failed, "--from", "orders")) == 3
    assert failed("dead-letters", "drop", "--from", "orders", "--yes", "--url", STORE).returncode == 0
    assert [letter["uuid"] for letter in list_dead_letters(failed)] == ["theirs"]


@pytest.mark.parametrize(("failed_at", "expected"), [(86400.0, "1970-01-"), (1e300, "1e+300"), (float("nan"), "NaN")])
def test_unusual_properties_do_not_break_list_or_show(jmsclient: CommandLine, failed_at: float, expected: str) -> None:
    with connect(f"embedded:?store={jmsclient.folder / 'shop.db'}") as connection:
        properties = {"JMS_jmsclient_failed_at": failed_at, "body": "coffee"}
        sent = connection.create_session().create_producer("DLQ").send("tea", properties=properties)
    assert [letter["id"] for letter in list_dead_letters(jmsclient)] == [sent]
    shown = jmsclient("dead-letters", "show", sent, "--url", STORE).stdout
    for line in ("body +tea", "  body +coffee", r"timestamp +\d{4}-", f"  failed_at .*{re.escape(expected)}"):
        assert re.search(f"(?m)^{line}", shown), shown
    json.loads(jmsclient("browse", "DLQ", "--url", STORE, "--format", "json").stdout, parse_constant=pytest.fail)


@pytest.mark.slow
def test_listed_dead_letters_run_once_after_retry(failed: CommandLine) -> None:
    """The dead letters are listed, shown, and then requeued while the fixed worker runs."""
    letters = list_dead_letters(failed)
    assert [(letter["from"], letter["reason"], letter["error"], letter["says"]) for letter in letters] == [
        ("queue:///orders", "handler_failed", "KeyError", "'no price'")
    ] * 3
    table = failed("dead-letters", "list", "--url", STORE).stdout
    assert table.count("KeyError") == 3
    shown = failed("dead-letters", "show", letters[0]["id"], "--url", STORE)
    assert shown.returncode == 0, shown.stderr
    for text in ("bad ", "KeyError", "orders", "failed_run"):
        assert text in shown.stdout
    message = json.loads(failed("dead-letters", "show", letters[0]["id"], "--url", STORE, "--format", "json").stdout)
    assert (message["message_id"], message["properties"]["JMS_jmsclient_error_type"]) == (letters[0]["id"], "KeyError")
    failed.write("app.py", APP.format(url=STORE, bug=False))
    worker = failed.start("run", "app:worker")
    worker.wait_for("runs orders")
    result = failed("dead-letters", "retry", "--all", "--url", STORE)
    assert (result.returncode, result.stdout.splitlines()) == (
        0,
        [f"{letter['id']} was requeued on orders" for letter in letters],
    )
    worker.wait_for("booked", 3)
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0
    assert sorted(line for line in worker.text().splitlines() if "began" in line) == ["began bad 1", "began bad 2", "began bad 3"]
    assert list_dead_letters(failed) == []


@pytest.mark.slow
def test_filters_and_ids_select_the_dead_letters(failed: CommandLine) -> None:
    first, second, third = list_dead_letters(failed)
    assert list_dead_letters(failed, "--limit", "1", "--reason", "KeyError") == [first]
    assert list_dead_letters(failed, "--reason", "ValueError") == list_dead_letters(failed, "--before", "1h") == []
    assert list_dead_letters(failed, "--since", "1h", "--reason", "handler_failed") == [first, second, third]
    body = json.loads(failed("dead-letters", "show", second["id"], "--url", STORE, "--format", "json").stdout)["body"]
    assert failed("dead-letters", "retry", second["id"], "--to", "aside", "--yes", "--url", STORE).returncode == 0
    assert failed("browse", "aside", "--url", STORE).stdout == f"{body}\n"
    assert failed("dead-letters", "drop", "--since", "1h", "--limit", "1", "--yes", "--url", STORE).returncode == 0
    assert list_dead_letters(failed) == [third]
    missing = failed("dead-letters", "retry", third["id"], second["id"], "--url", STORE)
    assert (missing.returncode, missing.stdout) == (1, "")
    assert f"so nothing was done: {second['id']}" in missing.stderr
    assert list_dead_letters(failed) == [third]


@pytest.mark.slow
def test_retry_with_edit_changes_the_body(failed: CommandLine) -> None:
    first, second, third = list_dead_letters(failed)
    editor = failed.write("editor.sh", '#!/bin/sh\nsed -i "s/bad/mended/" "$1"\n')
    editor.chmod(0o755)
    result = failed("dead-letters", "retry", first["id"], "--edit", "--url", STORE, EDITOR=str(editor), VISUAL="")
    assert result.returncode == 0, result.stderr
    assert "booked mended " in run_worker(failed, bug=True, until="booked")
    unchanged = failed("dead-letters", "retry", second["id"], "--edit", "--url", STORE, EDITOR="true", VISUAL="")
    assert (unchanged.returncode, unchanged.stdout) == (1, "")
    assert "nothing was saved" in unchanged.stderr
    assert list_dead_letters(failed) == [second, third]


@pytest.mark.slow
def test_show_prints_plain_queue_names_for_people(failed: CommandLine) -> None:
    shown = failed("dead-letters", "show", list_dead_letters(failed)[0]["id"], "--url", STORE).stdout
    assert ["original_destination", "orders"] in [line.split() for line in shown.splitlines()]
    assert "queue:" not in shown


@pytest.mark.slow
def test_drop_needs_confirmation_and_retry_accepts_a_delay(failed: CommandLine) -> None:
    declined = failed("dead-letters", "drop", "--all", "--url", STORE, stdin=b"n\n")
    assert declined.returncode == 130
    assert "Delete 3 messages permanently?" in declined.stderr
    unanswered = failed("dead-letters", "drop", "--all", "--url", STORE)
    assert unanswered.returncode == 130
    assert unanswered.stderr.endswith("nothing was changed; add --yes to confirm\n")
    assert failed("dead-letters", "retry", "--all", "--delay", "3600", "--url", STORE).returncode == 0
    assert failed("browse", "orders", "--url", STORE).stdout == ""
    (stats,) = json_lines(failed("destinations", "stats", "orders", "--format", "json", "--url", STORE).stdout)
    assert stats["pending_by_kind"]["unborn"] == 3


def test_dead_letter_without_origin_is_not_retried(jmsclient: CommandLine) -> None:
    assert jmsclient("send", "DLQ", "by hand", "--url", STORE).returncode == 0
    result = jmsclient("dead-letters", "retry", list_dead_letters(jmsclient)[0]["id"], "--url", STORE)
    assert (result.returncode, result.stdout) == (1, "")
    assert "give --to" in result.stderr
    assert [letter["from"] for letter in list_dead_letters(jmsclient)] == [None]


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (["retry"], 2, "select messages by"),
        (["drop", "--all", "--reason", "KeyError"], 2, "select messages by"),
        (["list", "--since", "yesterday"], 2, "'yesterday'"),
        (["show", "ID:none"], 1, "no message 'ID:none'"),
        (["retry", "ID:none"], 1, "there is no queue DLQ"),
    ],
)
@pytest.mark.slow_except(2)
def test_bad_input_fails_without_creating_the_queue(jmsclient: CommandLine, arguments: list[str], code: int, expected: str) -> None:
    assert jmsclient("send", "orders", "a", "--url", STORE).returncode == 0
    result = jmsclient("dead-letters", *arguments, "--url", STORE)
    assert (result.returncode, result.stdout) == (code, "")
    assert expected in result.stderr
    assert "DLQ" not in jmsclient("destinations", "list", "--url", STORE).stdout


@pytest.mark.slow
def test_time_filters_accept_a_utc_offset(failed: CommandLine) -> None:
    now = time.strftime("%Y-%m-%dT%H:%M:%S+00:00", time.gmtime(time.time() + 60))
    assert len(list_dead_letters(failed, "--before", now)) == 3
    assert list_dead_letters(failed, "--since", now) == []


TOPIC_APP = """
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", name="shop", history="sqlite:history.db")


@worker.trigger("topic:///prices", name="draw", subscription=None)
def draw(price: str) -> None:
    if {bug}:
        raise KeyError("no unit")
    print("drew %s\\n" % price, end="", flush=True)


@worker.trigger("topic:///prices", name="note", subscription=None)
def note(price: str) -> None:
    print("noted %s\\n" % price, end="", flush=True)
"""


@pytest.mark.rule("TR-70")
@pytest.mark.slow
def test_topic_dead_letter_is_retried_only_by_its_trigger(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", TOPIC_APP.format(bug=True))
    worker = jmsclient.start("run", "app:worker")
    worker.wait_for("runs")
    assert jmsclient("send", "topic:///prices", "7", "--url", STORE).returncode == 0
    worker.wait_for("noted 7")
    worker.wait_for("failed: KeyError")
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    (letter,) = list_dead_letters(jmsclient)
    without_history = jmsclient("dead-letters", "retry", "--all", "--url", STORE)
    assert (without_history.returncode, without_history.stdout) == (1, "")
    assert "give --history" in without_history.stderr
    without_namespace = jmsclient("dead-letters", "retry", "--all", "--url", STORE, "--history", "sqlite:history.db")
    assert (without_namespace.returncode, without_namespace.stdout) == (1, "")
    assert "--namespace" in without_namespace.stderr
    result = jmsclient("dead-letters", "retry", "--all", "--url", STORE, "--history", "sqlite:history.db", "--namespace", "shop")
    assert (result.returncode, result.stdout) == (0, f"{letter['id']} was requeued for its trigger\n"), result.stderr
    jmsclient.write("app.py", TOPIC_APP.format(bug=False))
    worker = jmsclient.start("run", "app:worker")
    worker.wait_for("drew 7")
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0
    assert "noted" not in worker.text()
    assert list_dead_letters(jmsclient) == []


@pytest.mark.slow
def test_commands_find_the_triggers_own_error_destinations(jmsclient: CommandLine) -> None:
    """The stopped worker left one name in its history, and the settings give another."""
    own = APP.format(url=STORE, bug=True).replace("concurrency=2", 'error_destination="orders.failed"')
    jmsclient.write("app.py", own)
    for queue, body in (("orders", "bad 1"), ("orders", "bad 2"), ("mails.failed", "mail")):
        assert jmsclient("send", queue, body, "--url", STORE).returncode == 0
    assert jmsclient("send", "DLQ", "shared", "--property", "JMS_jmsclient_service=default", "--url", STORE).returncode == 0
    worker = jmsclient.start("run", "app:worker", "--log-level", "error")
    worker.wait_for("began", 2)
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0
    settings = {"JMSCLIENT_URL": STORE, "JMSCLIENT_HISTORY": "sqlite:history.db"}
    jmsclient.write("jmsclient.toml", '[triggers.mails]\nerror_destination = "mails.failed"\n')
    letters = json_lines(jmsclient("dead-letters", "list", "--format", "json", **settings).stdout)
    assert [letter["queue"] for letter in letters] == ["queue:///mails.failed", *["queue:///orders.failed"] * 2, "queue:///DLQ"]
    table = jmsclient("dead-letters", "list", "--limit", "3", **settings).stdout
    assert (table.count("orders.failed"), table.count("queue:///")) == (2, 0)
    assert "bad 1" in jmsclient("dead-letters", "show", letters[1]["id"], **settings).stdout
    assert jmsclient("dead-letters", "retry", letters[1]["id"], **settings).returncode == 0
    unattended = jmsclient("dead-letters", "drop", "--all", "--yes", **settings)
    assert unattended.stdout == f"{letters[3]['id']} was deleted\n"
    assert "orders.failed is left unchanged" in unattended.stderr
    confirmed = jmsclient("dead-letters", "drop", "--all", stdin=b"y\n", **settings)
    assert "1 on mails.failed\n1 on orders.failed\nDelete 2 messages" in confirmed.stderr
    assert confirmed.stdout.count("was deleted") == 2
