"""Tests `jmsclient destinations list|stats|pause|resume|move`, with and without a worker that holds the store."""

from __future__ import annotations

import json
import signal
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.cli import STORE, json_lines
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from tests.support.cli import CommandLine, RunningCommand

pytestmark = pytest.mark.slow  # most tests start several processes


WORKER = """
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db")


@worker.trigger("queue:///orders")
def book(order: str) -> None:
    print("booked", order, flush=True)
"""


@pytest.fixture
def held(jmsclient: CommandLine) -> CommandLine:
    jmsclient.start_store_owner()
    return jmsclient


@pytest.fixture(params=["held", "free"])
def store(request: pytest.FixtureRequest, jmsclient: CommandLine) -> CommandLine:
    if request.param == "held":
        jmsclient.start_store_owner()
    return jmsclient


def run_destinations(jmsclient: CommandLine, *arguments: str) -> str:
    result = jmsclient("destinations", *arguments, "--url", STORE)
    assert result.returncode == 0, result.stderr
    return result.stdout


def send(jmsclient: CommandLine, body: str = "tea", count: int = 1, queue: str = "orders", *arguments: str) -> list[str]:
    result = jmsclient("send", queue, body, "--count", str(count), "--url", STORE, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout.split()


def stats(jmsclient: CommandLine, queue: str = "orders") -> dict[str, Any]:
    (row,) = json_lines(run_destinations(jmsclient, "stats", queue, "--format", "json"))
    assert row["destination"] == f"queue:///{queue}"
    return row  # type: ignore[no-any-return]


# -- list and stats ------------------------------------------------------------------------------------------------------


def test_list_prints_sorted_destinations(store: CommandLine) -> None:
    send(store)
    send(store, queue="a b")
    lines = run_destinations(store, "list").splitlines()
    assert lines == sorted(lines)
    assert {"queue:///orders", "queue:///a%20b"} <= set(lines)
    assert json_lines(run_destinations(store, "list", "--format", "json")) == [{"destination": line} for line in lines]


def test_stats_count_current_and_pending_messages(store: CommandLine) -> None:
    """A delayed message counts as pending, not as current (IF-15)."""
    send(store, "tea!", 3)
    send(store, "later", 1, "orders", "--delivery-delay", "3600")
    row = stats(store)
    assert (row["messages_current"], row["messages_pending"], row["messages_received"]) == (3, 1, 4)
    assert (row["bytes_current"], row["bytes_pending"]) == (12, 5)
    assert row["messages_high"] >= 3
    assert row["pending_by_kind"]["unborn"] == 1
    assert sum(row["pending_by_kind"].values()) == 1
    assert (row["blocked_senders"], row["consumption_paused"]) == (0, False)


def test_stats_of_all_destinations_are_printed_as_a_table(store: CommandLine) -> None:
    send(store, "tea!", 3)
    head, *rows = run_destinations(store, "stats").splitlines()
    assert head.split()[:5] == ["destination", "current", "pending", "high", "received"]
    (row,) = [row for row in rows if row.startswith("orders ")]
    assert row.split() == ["orders", "3", "0", "3", "3", "12", "0", "0", "-", "-"]


def test_stats_count_the_consumer_of_another_process(held: CommandLine) -> None:
    assert stats(held, "work")["consumers_current"] == 1


def test_stats_of_an_emptied_queue_are_zero(jmsclient: CommandLine) -> None:
    send(jmsclient)
    assert jmsclient("receive", "orders", "--all", "--url", STORE).stdout == "tea\n"
    result = jmsclient("destinations", "stats", "orders", "--format", "json", "--url", STORE)
    assert (result.returncode, [row["messages_current"] for row in json_lines(result.stdout)]) == (0, [0])
    assert "emptied, or never used" in result.stderr
    assert "orders" not in run_destinations(jmsclient, "list")


def test_stats_of_an_unknown_destination_fail(held: CommandLine) -> None:
    result = held("destinations", "stats", "nowhere", "--url", STORE)
    assert (result.returncode, result.stdout) == (2, "")
    assert "nowhere" in result.stderr


# -- pausing -------------------------------------------------------------------------------------------------------------


def test_paused_consumption_delivers_nothing_until_resumed(held: CommandLine) -> None:
    """The worker receives the waiting message only after the resume (IF-20)."""
    worker = held.started[0]
    assert run_destinations(held, "pause", "consumption", "work") == "consumption of work is paused\n"
    assert run_destinations(held, "pause", "consumption", "work") == "consumption of work is paused (unchanged)\n"
    send(held, "order 1", queue="work")
    assert stats(held, "work")["consumption_paused"]
    assert stats(held, "work")["messages_current"] == 1
    assert "worked" not in worker.text()
    result = held("receive", "work", "--url", STORE)
    assert result.stderr == "jmsclient: no message came from work within 0 s; its consumption is paused\n"
    assert run_destinations(held, "resume", "consumption", "work") == "consumption of work is not paused\n"
    worker.wait_for("worked order 1\n")
    assert run_destinations(held, "resume", "consumption", "work") == "consumption of work is not paused (unchanged)\n"


@pytest.mark.parametrize("kind", ["production", "insertion"])
def test_paused_destination_refuses_sends(held: CommandLine, kind: str) -> None:
    send(held)
    run_destinations(held, "pause", kind, "orders")
    result = held("send", "orders", "tea", "--url", STORE)
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.startswith("jmsclient: DestinationPausedError: ")
    send(held, queue="others")
    run_destinations(held, "resume", kind, "orders")
    send(held)


def test_pause_all_applies_to_new_destinations(held: CommandLine) -> None:
    assert run_destinations(held, "pause", "production", "--all") == "production of every destination is paused\n"
    assert held("send", "new", "tea", "--url", STORE).returncode == 1
    run_destinations(held, "resume", "production", "--all")
    send(held, queue="new")


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_pause_and_resume_require_a_running_store_owner(jmsclient: CommandLine, verb: str) -> None:
    send(jmsclient)
    result = jmsclient("destinations", verb, "consumption", "orders", "--url", STORE)
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.count("\n") == 1
    assert "no process holds this store" in result.stderr
    assert "consumption_paused=true" in result.stderr


def test_pause_of_an_unknown_destination_fails(held: CommandLine) -> None:
    result = held("destinations", "pause", "consumption", "nowhere", "--url", STORE)
    assert (result.returncode, result.stdout) == (2, "")
    assert "nowhere" in result.stderr


# -- moving --------------------------------------------------------------------------------------------------------------


def test_move_by_selector_or_id_keeps_message_ids(held: CommandLine) -> None:
    """Moved messages keep their ids and their order (IF-35)."""
    first = send(held, "tea", 2, "orders", "--property", "n:int=1")
    second = send(held, "milk", 2, "orders", "--property", "n:int=2")
    send(held, queue="rest")
    run_destinations(held, "pause", "consumption", "orders")
    assert run_destinations(held, "move", "orders", "rest", "--selector", "n = 1").splitlines() == [
        f"moved {message_id}" for message_id in first
    ]
    moved = run_destinations(held, "move", "orders", "rest", "--id", second[1], "--format", "json")
    assert json.loads(moved) == {"moved": [second[1]], "moved_unnamed": 0, "not_moved": []}
    run_destinations(held, "resume", "consumption", "orders")
    remaining = held("receive", "orders", "--all", "--format", "json", "--url", STORE).stdout.splitlines()
    assert [json.loads(line)["message_id"] for line in remaining] == [second[0]]
    in_target = held("browse", "rest", "--format", "json", "--url", STORE).stdout.splitlines()
    assert [json.loads(line)["message_id"] for line in in_target][1:] == [*first, second[1]]


def test_move_reports_skipped_messages_with_the_reason(held: CommandLine) -> None:
    (known,) = send(held)
    send(held, queue="rest")
    run_destinations(held, "pause", "consumption", "orders")
    result = held("destinations", "move", "orders", "rest", "--id", known, "--id", "ID:unknown", "--url", STORE)
    assert result.returncode == 1
    assert result.stdout.splitlines() == [f"moved {known}", "not moved ID:unknown: not there"]
    assert result.stderr == "1 moved, 1 not moved\n"


def test_move_without_pause_fails_with_instructions(held: CommandLine) -> None:
    send(held)
    send(held, queue="rest")
    result = held("destinations", "move", "orders", "rest", "--url", STORE)
    assert (result.returncode, result.stdout) == (1, "")
    assert "jmsclient destinations pause consumption orders" in result.stderr
    assert stats(held)["messages_current"] == 1


def test_move_in_an_unused_store_needs_no_pause(jmsclient: CommandLine) -> None:
    ids = send(jmsclient, "tea", 3)
    send(jmsclient, queue="rest")
    assert run_destinations(jmsclient, "move", "orders", "rest").splitlines() == [f"moved {message_id}" for message_id in ids]
    assert stats(jmsclient, "rest")["messages_current"] == 4
    assert not stats(jmsclient, "rest")["consumption_paused"], "the pause ended with the command"


# -- a worker ------------------------------------------------------------------------------------------------------------


def test_running_workers_can_be_inspected_paused_and_resumed(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", WORKER)
    worker = jmsclient.start("run", "app:worker", "--log-level", "warning")
    send_when_ready(jmsclient)
    attached = jmsclient.start("run", "app:worker", "--log-level", "warning", "--url", f"{STORE}&attach=yes")
    wait_for_either(worker, attached, "booked first")
    wait_for_two_consumers(jmsclient)
    run_destinations(jmsclient, "pause", "consumption", "orders")
    ids = send(jmsclient, "second", 2)
    assert jmsclient("browse", "orders", "--url", STORE).stdout == "second\nsecond\n"
    assert (stats(jmsclient)["messages_current"], stats(jmsclient)["messages_pending"]) == (2, 0)
    assert "second" not in worker.text() + attached.text()
    send(jmsclient, queue="parked")
    assert run_destinations(jmsclient, "move", "orders", "parked", "--id", ids[0]) == f"moved {ids[0]}\n"
    run_destinations(jmsclient, "resume", "consumption", "orders")
    wait_for_either(worker, attached, "booked second")
    for running in (attached, worker):
        running.signal(signal.SIGTERM)
        assert running.wait_for_exit() == 0, running.text()
        assert "Traceback" not in running.text()
    assert (worker.text() + attached.text()).count("booked") == 2


def send_when_ready(jmsclient: CommandLine) -> None:
    """Send the first message as soon as the worker has created its store."""
    wait_until((jmsclient.folder / "shop.db.sock").exists, message=lambda: [command.text() for command in jmsclient.started])
    send(jmsclient, "first")


def wait_for_two_consumers(jmsclient: CommandLine) -> None:
    wait_until(
        lambda: stats(jmsclient)["consumers_current"] >= 2,
        message=lambda: [command.text() for command in jmsclient.started],
    )


def wait_for_either(first: RunningCommand, second: RunningCommand, text: str) -> None:
    wait_until(lambda: text in first.text() + second.text(), message=lambda: first.text() + second.text())


# -- bad input -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param(["list"], ["destinations list", "--url"], id="no url"),
        pytest.param(["list", "--url", "embedded:"], ["'embedded:'", "store"], id="embedded without a store"),
        pytest.param(["stats", "--url", STORE], ["'shop.db'", "there is no store"], id="no such store"),
        pytest.param(["pause", "everything", "orders", "--url", STORE], ["'everything'", "consumption"], id="kind"),
        pytest.param(["pause", "consumption", "--url", STORE], ["DESTINATION", "--all"], id="neither"),
        pytest.param(["pause", "consumption", "orders", "--all", "--url", STORE], ["DESTINATION", "--all"], id="both"),
        pytest.param(["move", "orders", "--url", STORE], ["TARGET"], id="no target"),
        pytest.param(["move", "queue:orders", "rest", "--url", STORE], ["'queue:orders'"], id="malformed source"),
    ],
)
def test_bad_input_prints_one_line_and_exits_with_2(jmsclient: CommandLine, arguments: list[str], expected: list[str]) -> None:
    result = jmsclient("destinations", *arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith("jmsclient: ")
    assert result.stderr.count("\n") == 1
    for text in expected:
        assert text in result.stderr
    assert jmsclient.files() == []
