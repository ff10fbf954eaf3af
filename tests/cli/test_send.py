"""`jmsclient send` sends the given body, headers and properties, and persistent messages outlive the command."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.fork_server import run_python

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

STORE = "embedded:?store=shop.db"
NAMES = ("message_id", "body", "persistent", "priority", "correlation_id", "type", "delivery_count")
RECEIVE = f"""
import json
from jmsclient import connect

def shown(message):
    return {{name: getattr(message, name) for name in {NAMES}}} | {{
        "kind": message.kind.name, "properties": dict(message.properties), "reply_to": message.reply_to and str(message.reply_to)}}

with connect("embedded:?store=shop.db") as connection:
    consumer = connection.create_session().create_consumer("orders")
    while (message := consumer.receive_no_wait()) is not None:
        print(json.dumps(shown(message), default=bytes.hex))
"""


def received(jmsclient: CommandLine) -> list[dict[str, Any]]:
    """Receive all messages of the store in a separate process, and return them."""
    result = run_python("-c", RECEIVE, folder=jmsclient.folder)
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_options_set_headers_and_properties(jmsclient: CommandLine) -> None:
    result = jmsclient(
        *("send", "orders", "tea", "--url", STORE, "--property", "uuid=17", "--property", "n:int=5", "--property", "ok:bool=true"),
        *("--priority", "7", "--correlation-id", "c1", "--type", "order", "--reply-to", "answers"),
    )
    assert result.returncode == 0, result.stderr
    (message,) = received(jmsclient)
    assert result.stdout == message["message_id"] + "\n"
    assert message == {
        "message_id": message["message_id"],
        "kind": "TEXT",
        "body": "tea",
        "properties": {"uuid": "17", "n": 5, "ok": True, "JMSXDeliveryCount": 1},
        "persistent": True,
        "priority": 7,
        "correlation_id": "c1",
        "type": "order",
        "reply_to": "queue:///answers",
        "delivery_count": 1,
    }


@pytest.mark.parametrize(
    ("kind", "text", "body"),
    [
        ("map", '{"a": 1}', {"a": 1}),
        ("stream", '[1, "b"]', [1, "b"]),
        ("bytes", "tea", b"tea".hex()),
        ("text", "tää", "tää"),
        ("text", '{"a": 1}', '{"a": 1}'),
    ],
)
@pytest.mark.slow_except(1)
def test_kind_option_sets_the_message_kind(jmsclient: CommandLine, kind: str, text: str, body: object) -> None:
    assert jmsclient("send", "orders", text, "--kind", kind, "--url", STORE).returncode == 0
    (message,) = received(jmsclient)
    assert (message["kind"], message["body"]) == (kind.upper(), body)


@pytest.mark.parametrize(
    ("text", "body"), [('{"a": [1.0]}', {"a": [1.0]}), ("[1]", [1]), ("{tea", "{tea"), ("7", "7"), ('{"a": NaN}', '{"a": NaN}')]
)
@pytest.mark.slow_except(1)
def test_json_body_is_sent_verbatim_and_parsed_on_receive(jmsclient: CommandLine, text: str, body: object) -> None:
    assert jmsclient("send", "orders", text, "--url", STORE).returncode == 0
    (message,) = received(jmsclient)
    assert (message["kind"], message["body"]) == ("TEXT", body)
    assert jmsclient("send", "orders", text, "--url", STORE).returncode == 0
    assert jmsclient("receive", "orders", "--url", STORE).stdout == f"{text}\n"


def test_kind_json_refuses_invalid_json(jmsclient: CommandLine) -> None:
    result = jmsclient("send", "orders", '{"a": NaN}', "--kind", "json", "--url", STORE)
    assert (result.returncode, "NaN is not a JSON number" in result.stderr) == (2, True)


def test_body_is_read_from_stdin(jmsclient: CommandLine) -> None:
    assert jmsclient("send", "orders", "-", "--kind", "bytes", "--url", STORE, stdin=b"\x00\xff").returncode == 0
    assert received(jmsclient)[0]["body"] == "00ff"


def test_count_sends_messages_in_order_with_distinct_ids(jmsclient: CommandLine) -> None:
    result = jmsclient("send", "orders", "tea", "--count", "1200", JMSCLIENT_URL=STORE)
    assert result.returncode == 0, result.stderr
    ids = result.stdout.splitlines()
    assert len(set(ids)) == 1200
    assert [message["message_id"] for message in received(jmsclient)] == ids


def test_non_persistent_message_does_not_outlive_the_command(jmsclient: CommandLine) -> None:
    assert jmsclient("send", "orders", "tea", "--non-persistent", "--url", STORE).returncode == 0
    assert received(jmsclient) == []
