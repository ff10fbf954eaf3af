"""`in-doubt show` and `trace` print what the resolver found, and why it was asked."""

import json

import pytest

from jmsclient import connect
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.trigger.state.doubt_notes import DoubtNote, with_note
from tests.support.cli import STORE, json_lines
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-34")
Q = "queue:///orders"
HISTORY = ("--history", "sqlite:history.db")
TEXT = "[red]payment 77\x1b[2J\r is pending"
NOTE = DoubtNote(reason="resolver", asked_because="abandoned", text=TEXT)


def park(folder, source="uuid", note=NOTE, key="17"):
    envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", destination=Q, timestamp=1.0))
    if source == "activation":
        envelope = len(envelope).to_bytes(4) + envelope
    with open_history(f"sqlite:{folder}/history.db") as history:
        history.park(Q, key, source=source, token="t", envelope=with_note(envelope, source, note), reason="resolver")


@pytest.mark.parametrize("source", ["uuid", "activation", "made-up"])
@pytest.mark.parametrize("command", [("in-doubt", "show"), ("trace",)])
def test_json_has_the_text_and_the_cause(jmsclient, command, source):
    key = "none:17" if source == "made-up" else "17"
    park(jmsclient.folder, source, key=key)
    fields = json_lines(jmsclient(*command, key, *HISTORY, "--format", "json").stdout)[-1]
    assert (fields["reason"], fields["resolver_asked_because"], fields["resolver_text"]) == ("resolver", "abandoned", TEXT)


@pytest.mark.parametrize(("command", "cause"), [(("in-doubt", "show"), "abandoned: its handler"), (("trace",), "abandoned")])
def test_table_escapes_the_text(jmsclient, command, cause):
    park(jmsclient.folder)
    printed = " ".join(jmsclient(*command, "17", *HISTORY).stdout.split())
    assert f"resolver_asked_because {cause}" in printed
    assert r"resolver_text [red]payment 77\x1b[2J\r is pending" in printed


def test_copy_of_an_older_release_is_shown_without_a_note(jmsclient):
    park(jmsclient.folder, note=None)
    fields = json.loads(jmsclient("in-doubt", "show", "17", *HISTORY, "--format", "json").stdout)
    assert (fields["body"], "resolver_text" in fields) == ("tea", False)


def test_requeued_copy_lacks_the_note(jmsclient):
    park(jmsclient.folder)
    with connect(f"embedded:?store={jmsclient.folder}/shop.db") as connection:
        assert jmsclient("in-doubt", "decide", "17", "--requeue", "--url", STORE, *HISTORY).returncode == 0
        requeued = encode(connection.create_session().create_consumer("orders").receive(TIMEOUT).content)
    assert requeued.endswith(b"tea")
    assert b"payment 77" not in requeued
