"""The commands and the console on the provider at JVM_URL."""

import json
import os
import uuid
from contextlib import closing
from pathlib import Path

import pytest

import jmsclient
from jmsclient.cli.main import main
from jmsclient.operations.console.service import create_service
from jmsclient_jvm.depths import QueueDepths
from tests.support.waiting import wait_until

URL = os.environ["JVM_URL"]


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex}"


@pytest.fixture
def session():
    with jmsclient.connect(URL) as connection:
        yield connection.create_session()


@pytest.fixture
def cli(capsys):
    return lambda *arguments: (main([*arguments, "--url", URL]), *capsys.readouterr())


def test_interrupted_receive_removes_only_the_printed_messages(session, queue, cli, monkeypatch):
    def write_line(text):
        if text == "3":
            raise BrokenPipeError

    session.create_producer(queue).send_many(list("01234567"))
    with monkeypatch.context() as patch:
        patch.setattr("jmsclient.cli.receive.write_line", write_line)
        patch.setattr("jmsclient.cli.receive.discard_stdout", lambda: None)
        assert cli("receive", queue, "--count=8", "--timeout=20")[0] == 1
    assert cli("receive", queue, "--count=5", "--timeout=20")[1].split() == list("34567")
    assert list(session.create_browser(queue)) == []


def test_saved_message_is_restored_and_traced_by_its_first_id(session, queue, cli):
    first_id = session.create_producer(queue).send({"n": 2**62 + 1}, kind=jmsclient.MessageKind.MAP, priority=7, reply_to="r")
    Path(queue).write_text(saved := cli("receive", queue, "--format=json", "--timeout=20")[1])
    new_id = cli("send", queue, queue, "--saved")[1].strip()
    before, after = json.loads(saved), json.loads(cli("browse", queue, "--format=json")[1])
    assert [name for name in ("body", "kind", "priority", "reply_to") if before[name] != after[name]] == []
    assert new_id in cli("trace", first_id, "--queue", queue)[1]
    assert "name others with --queue" in cli("trace", first_id)[2]


def test_commands_see_a_long_queue_or_say_that_they_do_not(session, queue, cli):
    producer = session.create_producer(queue, persistent=False)
    producer.send_many([jmsclient.Message("tea", properties={"n": number}) for number in range(405)])
    code, listed, warning = cli("browse", queue)
    is_partial = len(listed.split()) < 405
    assert code == is_partial
    assert ("may have more" in warning) == is_partial
    assert ("may have more" in cli("browse", queue, "--selector", "n = 404")[2]) == is_partial
    assert ("searched part" in cli("dead-letters", "show", "none", "--queue", queue)[2]) == is_partial
    if is_partial:
        assert "fit into its memory" in cli("browse", queue, "--count=1")[2]
        assert "at least" in cli("destinations", "stats", queue)[1]
        code, _, advice = cli("dead-letters", "retry", "--reason=none", "--queue", queue)
        assert (code, "error_destination" in advice) == (1, True)
        assert [cli("dead-letters", "drop", "--all", "--yes", "--queue", queue)[0] for _ in range(2)] == [1, 0]


def test_console_finds_a_waiting_message_and_counts_only_for_a_viewer(session, queue, monkeypatch):
    asked = []
    monkeypatch.setattr(QueueDepths, "get", lambda _, destination, **__: asked.append(destination.name))
    worker = jmsclient.Worker(URL, history="memory:")
    worker.trigger(queue, selector="n = 1")(lambda: None)
    message_id = session.create_producer(queue).send("tea")
    with worker, closing(create_service(worker)) as console:
        console._overview.sample()
        console._overview._broker.refresh()[0].future.result(20)
        assert asked == []
        wait_until(lambda: console._overview.now("", ()) and queue in asked)
        assert [row["id"] for row in console.messages.find(message_id, 0)["items"]] == [message_id]
