"""Tests `jmsclient receive`, also while a running worker holds the store."""

from __future__ import annotations

import json
import os
import signal
import stat
import subprocess
import time
from typing import TYPE_CHECKING

import pytest

from jmsclient import connect
from tests.support.cli import COMMAND, STORE, environment
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

pytestmark = pytest.mark.slow  # most tests start several processes


def send(jmsclient: CommandLine, *bodies: str, queue: str = "orders") -> None:
    for body in bodies:
        result = jmsclient("send", queue, body, "--url", STORE)
        assert result.returncode == 0, result.stderr


def bodies(jmsclient: CommandLine, *arguments: str) -> list[str]:
    result = jmsclient("receive", "orders", "--url", STORE, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.fixture(params=["held", "free"])
def store(request: pytest.FixtureRequest, jmsclient: CommandLine) -> CommandLine:
    """Return the command line. With the parameter "held", another process holds the store."""
    if request.param == "held":
        jmsclient.start_store_owner()
    return jmsclient


def test_receive_takes_only_the_requested_count(store: CommandLine) -> None:
    send(store, "tea", "milk", "jam")
    assert bodies(store) == ["tea"]
    assert bodies(store, "--count", "2") == ["milk", "jam"]


def test_all_option_empties_the_queue(store: CommandLine) -> None:
    assert store("send", "orders", "tea", "--count", "250", "--url", STORE).returncode == 0
    assert bodies(store, "--all") == ["tea"] * 250
    assert bodies(store, "--all") == []


def test_too_few_messages_are_reported_as_a_failure(store: CommandLine) -> None:
    send(store, "tea")
    result = store("receive", "orders", "--url", STORE, "--count", "2", "--timeout", "0.1")
    assert (result.returncode, result.stdout) == (1, "tea\n")
    assert result.stderr == "jmsclient: 1 of 2 messages came from orders within 0.1 s\n"
    assert store("receive", "orders", "--url", STORE).stderr == "jmsclient: no message came from orders within 0 s\n"


def test_selector_leaves_other_messages_on_the_queue(store: CommandLine) -> None:
    for number in range(4):
        assert store("send", "orders", f"tea {number}", "--property", f"n:int={number}", "--url", STORE).returncode == 0
    assert bodies(store, "--all", "--selector", "n > 1") == ["tea 2", "tea 3"]
    assert bodies(store, "--all") == ["tea 0", "tea 1"]


def test_json_output_includes_headers_and_properties(store: CommandLine) -> None:
    arguments = ("--property", "n:int=5", "--priority", "7", "--correlation-id", "c1", "--type", "order", "--reply-to", "answers")
    sent = store("send", "orders", '{"a": 1, "b": null}', "--kind", "map", "--url", STORE, *arguments)
    result = store("receive", "orders", "--url", STORE, "--format", "json")
    message = json.loads(result.stdout)
    assert message["message_id"] + "\n" == sent.stdout
    assert message["timestamp"] == pytest.approx(time.time(), abs=60)
    assert {name: value for name, value in message.items() if name not in ("message_id", "timestamp", "envelope")} == {
        "destination": "queue:///orders",
        "expiration": None,
        "delivery_time": None,
        "persistent": True,
        "priority": 7,
        "delivery_count": 1,
        "redelivered": False,
        "correlation_id": "c1",
        "reply_to": "queue:///answers",
        "type": "order",
        "properties": {"n": 5, "JMSXDeliveryCount": 1},
        "kind": "MAP",
        "body": {"a": 1, "b": None},
    }


def test_bytes_and_control_characters_are_escaped(store: CommandLine) -> None:
    store("send", "orders", "-", "--kind", "bytes", "--url", STORE, stdin=b"\x00\xff")
    send(store, "\x1b[31mred\nline")
    store("send", "orders", "-", "--kind", "bytes", "--url", STORE, stdin=b"\x00\xff")
    assert bodies(store, "--count", "2") == ["\\x00\\xff", "\\x1b[31mred\\nline"]
    assert json.loads(bodies(store, "--format", "json")[0])["body"] == {"$bytes": "AP8="}


def test_follow_stops_on_ctrl_c_without_losing_messages(store: CommandLine) -> None:
    """Received messages are printed, and later messages stay on the queue (IF-7)."""
    send(store, "tea")
    follower = store.start("receive", "orders", "--follow", "--url", STORE)
    follower.wait_for("tea\n")
    if (store.folder / "output-holder.txt").exists():
        send(store, "milk")
        follower.wait_for("milk\n")
    follower.signal(signal.SIGINT)
    assert follower.wait_for_exit() == 130
    assert follower.text().endswith("jmsclient: interrupted\n")
    assert bodies(store, "--all") == []
    send(store, "jam")
    assert bodies(store) == ["jam"]


def test_follow_stops_on_sigterm(store: CommandLine) -> None:
    send(store, "tea")
    follower = store.start("receive", "orders", "--follow", "--url", STORE)
    follower.wait_for("tea\n")
    follower.signal(signal.SIGTERM)
    assert follower.wait_for_exit() == 130
    assert bodies(store, "--all") == []


def test_closed_output_pipe_loses_no_messages(store: CommandLine) -> None:
    """A message whose line could not be written is not acknowledged, so the second command receives it."""
    assert store("send", "orders", "tea" * 100, "--count", "2000", "--url", STORE).returncode == 0
    command = [*COMMAND, "receive", "orders", "--all", "--format", "json", "--url", STORE]
    with subprocess.Popen(command, cwd=store.folder, env=environment(), stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        first = [json.loads(process.stdout.readline())["message_id"] for _ in range(3)]
        process.stdout.close()
        assert process.wait(60) == 1
    rest = [json.loads(line) for line in bodies(store, "--all", "--format", "json")]
    assert rest
    assert not {message["message_id"] for message in rest} & set(first)
    written = 2000 - len(rest)  # acknowledged, because their lines were written to the pipe
    assert written >= len(first)
    assert rest[0]["delivery_count"] == 2, "the current message was delivered"
    assert {message["delivery_count"] for message in rest[1:]} == {1}


def test_killed_receiver_loses_no_messages(jmsclient: CommandLine) -> None:
    """The broker requeues the unacknowledged messages and counts the deliveries of printed messages (IF-10, IF-11)."""
    jmsclient.start_store_owner()
    assert jmsclient("send", "orders", "tea", "--count", "300", "--url", STORE).returncode == 0
    follower = jmsclient.start("receive", "orders", "--follow", "--format", "json", "--url", STORE)
    follower.wait_for("\n", times=20)
    follower.process.kill()
    follower.wait_for_exit()
    seen = {json.loads(line)["message_id"] for line in follower.text().splitlines() if line.endswith("}")}
    rest = [json.loads(line) for line in bodies(jmsclient, "--all", "--format", "json", "--timeout", "1")]
    ids = [message["message_id"] for message in rest]
    assert len(set(ids)) == len(ids)
    assert len(seen | set(ids)) == 300
    redelivered = [message for message in rest if message["message_id"] in seen]
    assert all(message["delivery_count"] == 2 for message in redelivered)
    assert len(redelivered) <= 101  # one acknowledgement batch and the current message
    unseen = [message["delivery_count"] for message in rest if message["message_id"] not in seen]
    assert set(unseen[2:]) <= {1}


def test_send_and_receive_do_not_disturb_the_worker(jmsclient: CommandLine) -> None:
    worker = jmsclient.start_store_owner()
    for number in range(5):
        send(jmsclient, f"order {number}", queue="work")
        send(jmsclient, f"tea {number}")
        worker.wait_for(f"worked order {number}\n")
        assert bodies(jmsclient) == [f"tea {number}"]
    assert stat.S_IMODE(os.stat(jmsclient.folder / "shop.db.sock").st_mode) == 0o600
    assert worker.process.poll() is None
    worker.signal(signal.SIGINT)
    worker.wait_for_exit()
    assert not (jmsclient.folder / "shop.db.sock").exists()


def test_follow_reports_connection_loss_when_the_worker_stops(jmsclient: CommandLine) -> None:
    worker = jmsclient.start_store_owner()
    follower = jmsclient.start("receive", "orders", "--follow", "--url", STORE)
    send(jmsclient, "tea")
    follower.wait_for("tea")
    # The command acknowledges a message after printing it, so wait for the acknowledgement.
    with connect(f"embedded:?store={jmsclient.folder / 'shop.db'}&attach=yes") as connection:
        wait_until(lambda: not connection._core.transport.administration().messages("orders"))
    worker.signal(signal.SIGINT)
    assert follower.wait_for_exit() == 1
    assert "jmsclient: ConnectionLostError: the connection to the process that holds store" in follower.text()
    assert bodies(jmsclient, "--all") == []


def test_store_opens_despite_stale_socket_of_killed_worker(jmsclient: CommandLine) -> None:
    worker = jmsclient.start_store_owner()
    send(jmsclient, "tea")
    worker.process.kill()
    worker.wait_for_exit()
    assert (jmsclient.folder / "shop.db.sock").exists()
    assert bodies(jmsclient) == ["tea"]
    assert not (jmsclient.folder / "shop.db.sock").exists()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param(["orders"], ["receive", "--url", "JMSCLIENT_URL"], id="no url"),
        pytest.param(["orders", "--url", "embedded:"], ["'embedded:'", "store"], id="embedded without a store"),
        pytest.param(["orders", "--url", STORE], ["'shop.db'", "there is no store"], id="no such store"),
        pytest.param(["orders", "--follow", "--timeout", "1", "--url", STORE], ["--follow", "--timeout"], id="two ends"),
        pytest.param(["orders", "--all", "--count", "1", "--url", STORE], ["--all", "--count"], id="two counts"),
        pytest.param(["orders", "--timeout", "nan", "--url", STORE], ["'nan'"], id="NaN timeout", marks=pytest.mark.rule("IF-1")),
        pytest.param(["queue:orders", "--url", STORE], ["'queue:orders'", "queue:///NAME"], id="malformed destination"),
    ],
)
def test_bad_input_prints_one_line_and_exits_with_2(jmsclient: CommandLine, arguments: list[str], expected: list[str]) -> None:
    result = jmsclient("receive", *arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith("jmsclient: ")
    assert result.stderr.count("\n") == 1
    for text in expected:
        assert text in result.stderr
    assert jmsclient.files() == []


def test_invalid_selector_is_refused_and_consumes_nothing(store: CommandLine) -> None:
    send(store, "tea")
    result = store("receive", "orders", "--selector", "n >", "--url", STORE)
    assert (result.returncode, result.stdout) == (2, "")
    assert bodies(store) == ["tea"]
