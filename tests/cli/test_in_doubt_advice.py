"""`in-doubt show` says what each decision does. It and `trace` print the text of a handler's `InDoubtError`."""

import json

import pytest

from jmsclient import InDoubtError, Message, Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.trigger.state.doubt_notes import DoubtNote, with_note
from tests.support.cli import STORE, json_lines
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-34")
HISTORY = "sqlite:history.db"
TEXT = "[red]payment 77\x1b[2J\r may exist"


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(line):
        assert main([*line.split(), "--history", HISTORY]) == 0
        return capsys.readouterr().out

    return run


def park(reason, source="uuid"):
    envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", timestamp=1.0))
    if source == "activation":
        envelope = len(envelope).to_bytes(4) + envelope
    envelope = with_note(envelope, source, DoubtNote(reason="handler", asked_because=None, text=TEXT))
    with open_history(HISTORY) as history:
        history.park("queue:///orders", "17", source=source, token="t", envelope=envelope, reason=reason)


@pytest.mark.parametrize(
    ("reason", "must_wait"), [("abandoned", True), ("timeout", True), ("handler", True), ("id_reused", False), ("disabled", False)]
)
def test_show_explains_the_decisions_and_when_to_wait(run, reason, must_wait):
    park(reason)
    printed = run("in-doubt show 17")
    assert "--new runs the handler and sends its messages" in printed
    assert "skips work that was done and must still send" in printed
    assert "--duplicate completes the message and sends nothing" in printed
    assert ("cannot arrive any more" in printed) == must_wait


def test_help_explains_the_decisions_and_when_to_wait(run):
    printed = " ".join(run("in-doubt decide --help").split())
    for phrase in ("unless the handler skips it", "Complete the message and send nothing", "cannot arrive any more"):
        assert phrase in printed


@pytest.mark.parametrize("source", ["uuid", "activation"])
@pytest.mark.parametrize("command", ["in-doubt show", "trace"])
def test_handlers_text_is_exact_in_json_and_escaped_in_a_table(run, command, source):
    park("handler", source)
    fields = json_lines(run(f"{command} 17 --format json"))[-1]
    assert (fields["reason"], fields["handler_text"], "resolver_text" in fields) == ("handler", TEXT, False)
    assert r"handler_text [red]payment 77\x1b[2J\r may exist" in " ".join(run(f"{command} 17").split())


def test_show_has_the_text_that_a_joins_handler_raised(run):
    worker = Worker(STORE, history=HISTORY)

    @worker.join(["orders", "payments"], "and", activation="order")
    def ship(messages: list[Message]):
        raise InDoubtError("the parcel may be booked")

    with worker, connect(STORE) as connection, open_history(HISTORY) as history:
        for queue in ("orders", "payments"):
            connection.send(queue, "tea", properties={"order": "17"})
        wait_until(lambda: [parked.reason for parked in history.scan_parked()] == ["handler"])
    assert json.loads(run("in-doubt show 17 --format json"))["handler_text"] == "the parcel may be booked"
