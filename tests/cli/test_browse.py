"""`jmsclient browse` lists waiting messages without changing them, whether or not another process holds the store."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.support.cli import COMMAND, STORE, environment

if TYPE_CHECKING:
    from tests.support.cli import CommandLine


@pytest.fixture(params=["held", "free"])
def store(request: pytest.FixtureRequest, jmsclient: CommandLine) -> CommandLine:
    """Fill a store with three messages. With the parameter "held", another process holds the store."""
    if request.param == "held":
        jmsclient.start_store_owner()
    for number, body in enumerate(("tea", "milk", "jam")):
        arguments = ("--property", f"n:int={number}", "--priority", str(number))
        assert jmsclient("send", "orders", body, "--url", STORE, *arguments).returncode == 0
    return jmsclient


def browse(jmsclient: CommandLine, *arguments: str, queue: str = "orders") -> list[str]:
    result = jmsclient("browse", queue, "--url", STORE, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.mark.slow
def test_browse_keeps_order_and_delivery_count(store: CommandLine) -> None:
    """Browsing does not consume or count a delivery (RA-7, IF-11)."""
    for _ in range(3):
        assert browse(store) == ["jam", "milk", "tea"]
    result = store("receive", "orders", "--all", "--format", "json", "--url", STORE)
    messages = [json.loads(line) for line in result.stdout.splitlines()]
    assert [(message["body"], message["delivery_count"]) for message in messages] == [("jam", 1), ("milk", 1), ("tea", 1)]
    assert browse(store) == []


@pytest.mark.slow
def test_selector_and_count_limit_the_output(store: CommandLine) -> None:
    assert browse(store, "--selector", "n < 2") == ["milk", "tea"]
    assert browse(store, "--selector", "n < 2", "--count", "1") == ["milk"]
    assert browse(store, "--selector", "n > 7") == []


@pytest.mark.slow_except(1)
def test_json_output_includes_headers_and_properties(store: CommandLine) -> None:
    first = json.loads(browse(store, "--format", "json")[0])
    assert (first["body"], first["properties"], first["priority"], first["kind"]) == (
        "jam",
        {"n": 2, "JMSXDeliveryCount": 1},
        2,
        "TEXT",
    )
    assert first["destination"] == "queue:///orders"


@pytest.mark.slow
def test_browsing_an_unknown_queue_does_not_create_it(store: CommandLine) -> None:
    assert browse(store, queue="nowhere") == []
    assert "nowhere" not in store("destinations", "list", "--url", STORE).stdout


@pytest.mark.slow
def test_closed_output_pipe_exits_quietly(store: CommandLine) -> None:
    assert store("send", "many", "tea" * 200, "--count", "3000", "--url", STORE).returncode == 0
    command = [*COMMAND, "browse", "many", "--url", STORE]
    with subprocess.Popen(command, cwd=store.folder, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.readline()
        process.stdout.close()
        assert process.wait(60) == 1
        assert process.stderr.read() == b""
    assert len(browse(store, queue="many")) == 3000


def test_browse_does_not_modify_the_store_file(jmsclient: CommandLine) -> None:
    assert jmsclient("send", "orders", "tea", "--count", "3", "--url", STORE).returncode == 0
    before = rows(jmsclient)
    assert browse(jmsclient) == ["tea"] * 3
    assert rows(jmsclient) == before
    assert jmsclient.files() == ["shop.db"]


def rows(jmsclient: CommandLine) -> list[object]:
    with closing(sqlite3.connect(jmsclient.folder / "shop.db")) as connection:
        return connection.execute("SELECT * FROM messages ORDER BY 1").fetchall()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param(["orders"], ["browse", "--url"], id="no url"),
        pytest.param(["orders", "--url", "embedded:shop"], ["'embedded:shop'", "store"], id="embedded without a store"),
        pytest.param(["orders", "--url", STORE], ["'shop.db'", "there is no store"], id="no such store"),
        pytest.param(["queue:orders", "--url", STORE], ["'queue:orders'"], id="malformed destination"),
        pytest.param(["orders", "--count", "0", "--url", STORE], ["0", "x>=1"], id="no count"),
    ],
)
def test_bad_input_prints_one_line_and_exits_with_2(jmsclient: CommandLine, arguments: list[str], expected: list[str]) -> None:
    result = jmsclient("browse", *arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.count("\n") == 1
    for text in expected:
        assert text in result.stderr
    assert jmsclient.files() == []


@pytest.mark.slow
def test_browsing_a_topic_is_refused(store: CommandLine) -> None:
    result = store("browse", "topic:///prices", "--url", STORE)
    assert (result.returncode, result.stdout) == (2, "")
    assert "topic:///prices" in result.stderr
