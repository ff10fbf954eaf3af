"""The commands that show a message print only the beginning of a large body, and say how to save it whole."""

import base64
import json
import random
import tracemalloc

import pytest

from jmsclient import connect
from jmsclient.cli.main import main
from jmsclient.cli.message_format import print_fields
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode

BODY = b"%PDF" + random.Random(1).randbytes(200_000)
URL, HISTORY = ("--url", "embedded:?store=shop.db"), ("--history", "sqlite:history.db")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow_except(1)
@pytest.mark.parametrize(
    "command",
    [("dead-letters", "show", "17", "--queue", "DLQ", *URL), ("browse", "DLQ", *URL), ("in-doubt", "show", "17", *HISTORY)],
)
def test_binary_body_is_cut_and_json_has_it_whole(command, capsys):
    with connect(URL[1]) as connection:
        connection.send("DLQ", BODY, properties={"uuid": "17"})
    with open_history(HISTORY[1]) as history:
        content = PlainContent(kind=MessageKind.BYTES, body=BODY, message_id="ID:1", destination="queue:///orders")
        history.park("orders", "17", token="a", envelope=encode(content), reason="abandoned")

    assert main(list(command)) == 0
    out = capsys.readouterr().out
    assert ("%PDF" in out, len(out) < 10_000) == (True, True)
    assert "the beginning of 200,004 bytes; to save the whole message, repeat the command with --format json > FILE" in out
    assert main([*command, "--format", "json"]) == 0
    assert base64.b64decode(json.loads(capsys.readouterr().out)["body"]["$bytes"]) == BODY


@pytest.mark.parametrize("body", ["x" * 100_000, "grüße ".encode() * 20_000], ids=["text", "bytes"])
def test_browse_prints_large_text_whole(body, capsys):
    with connect(URL[1]) as connection:
        connection.send("orders", body)
    assert main(["browse", "orders", *URL]) == 0
    assert capsys.readouterr().out == (body if isinstance(body, str) else body.decode()) + "\n"


@pytest.mark.parametrize("unit", [BODY, "a line\n" * 30_000], ids=["binary", "text"])
def test_fields_of_a_large_body_take_little_memory(unit, capsys):
    body = unit * 50
    tracemalloc.start()
    try:
        print_fields({"body": body})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    out = capsys.readouterr().out
    assert (peak < 2_000_000, out.count("\n") < 1100, "to save the whole message" in out) == (True, True, True)
