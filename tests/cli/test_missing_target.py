"""`--to` asks before it uses a queue that the broker reports as missing, or that cannot be checked."""

import io

import pytest

from jmsclient import connect
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.history.commands import Complete, Outgoing
from jmsclient.history.outbox import OutboxQueue
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from tests.support.cli import STORE

HISTORY = "sqlite:history.db"
COMMANDS = {
    "dead-letters": "dead-letters retry --all --queue failed",
    "in-doubt": "in-doubt decide 17 --requeue",
    "outbox": "outbox retry --all",
}


@pytest.fixture
def run(jmsclient, monkeypatch):
    """Give each command one message, and return a function that runs a command and tells whether its message has left."""
    monkeypatch.chdir(jmsclient.folder)
    queue = OutboxQueue("orders", "queue:///retired")
    envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea", properties={"uuid": "17"}, destination=queue.destination))
    with connect(STORE) as connection, open_history(HISTORY) as history:
        connection.send("failed", "tea")
        connection.send("billing", "coffee")
        history.park("orders", "17", source="uuid", token="t", envelope=envelope, reason="abandoned")
        history.exchange([Complete(trigger="orders", id="18", token="t", outgoing=[Outgoing(queue.destination, "", envelope)])])
        ((position, _, _),) = history.outbox.take(queue, "relay", 60)
        history.outbox.settle(queue, "relay", [], {position: "it is missing"})

        def run(command, options, stdin=b"", url=STORE):
            result = jmsclient(*f"{COMMANDS[command]} {options} --url {url} --history {HISTORY}".split(), stdin=stdin)
            kept = [*connection.create_session().create_browser("failed"), *history.in_doubt(), *history.outbox.refused(queue, 1)]
            return result.returncode == 0, len(kept) == 2, "has no queue" in result.stderr

        yield run


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("answer", [b"", b"n\n"])
@pytest.mark.slow_except(2)
def test_message_stays_without_consent(run, command, answer):
    assert run(command, "--to biling", answer) == (False, False, True)


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("options", "answer"), [("--yes", b""), ("", b"y\n")])
@pytest.mark.slow_except(2)
def test_missing_queue_is_used_with_consent(run, command, options, answer):
    assert run(command, f"--to new {options}", answer)[:2] == (True, True)


@pytest.mark.parametrize("command", COMMANDS)
def test_existing_queue_needs_no_consent(run, command):
    assert run(command, "--to billing") == (True, True, False)


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("answer", "is_sent"), [(b"n\n", False), (b"y\n", True), (b"", True)])
@pytest.mark.slow_except(1)
def test_name_that_cannot_be_checked_is_asked_about(run, monkeypatch, command, answer, is_sent):
    monkeypatch.setattr("jmsclient.cli.target_check.check_target", lambda *_: "unchecked")
    monkeypatch.setattr("sys.stdin", io.StringIO(answer.decode()))
    exit_code = main(f"{COMMANDS[command]} --to billing --url {STORE} --history {HISTORY}".split())
    assert exit_code == (0 if is_sent else 130)


def test_dry_run_only_warns(run):
    assert run("dead-letters", "--to biling --dry-run") == (True, False, True)


def test_outbox_is_repaired_without_a_broker(run):
    assert run("outbox", "--to new", url="embedded:?store=absent.db") == (True, True, False)
