"""`jmsclient outbox drop` with messages that are held behind the refused ones."""

import io

import click
import pytest

from jmsclient.cli.main import main
from jmsclient.history import Complete
from jmsclient.history.commands import Outgoing
from jmsclient.history.outbox import OutboxQueue
from jmsclient.operations.refused_messages import UNCONFIRMED, delete_held, held_behind, refusals_in

pytestmark = pytest.mark.rule("TR-82")
QUEUE = OutboxQueue("", "queue:///orders")


@pytest.fixture
def store(outbox, database):
    def store(*bodies):
        with database:
            for body in bodies:
                outbox.send("orders", body, connection=database, key=body[0])

    return store


@pytest.fixture
def drop(database_url, capsys):
    def drop(*words):
        return main(["outbox", "drop", "--all", *words, "--history", database_url]), *capsys.readouterr()

    return drop


@pytest.fixture
def missing(outbox, store):
    """Refuse the first message of two keys, as a relay does that stops before it has held the others."""
    store("a1", "b1", "a2", "a3", "b2", "c1")
    rows = outbox.store.take(QUEUE, "relay", 60)
    outbox.store.settle(QUEUE, "relay", [], {row[0]: "there is no queue orders" for row in rows[:2]})


@pytest.mark.usefixtures("missing")
@pytest.mark.parametrize(
    ("words", "text", "left"), [((), "5 dropped, including 3 held\n", 1), (("--held", "send"), "2 dropped\n", 4)]
)
def test_messages_behind_a_refused_destination_are_dropped_in_one_run(outbox, drop, words, text, left):
    assert drop("--yes", *words)[:2] == (0, text)
    assert [(backlog.waiting, backlog.refused, backlog.held) for backlog in outbox.backlog()] == [(left, 0, 0)]


@pytest.mark.usefixtures("missing")
def test_question_names_the_held_messages_and_no_deletes_nothing(outbox, drop, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    code, _, asked = drop()
    assert code != 0
    assert "3 held messages that the broker has not seen and might accept" in asked
    assert "Delete 5 messages permanently?" in asked
    assert [backlog.waiting + backlog.refused + backlog.held for backlog in outbox.backlog()] == [6]


@pytest.mark.parametrize(("words", "sent"), [((), ["a2", "a4"]), (("--held", "drop"), [])])
def test_smaller_messages_behind_one_that_is_too_large_are_sent(outbox, store, drop, broker, receive, words, sent):
    broker.administration.create_queue("orders", bytes_maximum=5000)
    store("a" * 9000, "a2", "a" * 9000, "a4")
    with outbox.relay(broker):
        pass
    assert drop("--yes", *words)[0] == 0
    with outbox.relay(broker):
        assert [message.body for message in receive("orders", len(sent))] == sent
    assert outbox.backlog() == []


@pytest.mark.parametrize("reason", ["CCSID 500 cannot represent a character; correct the message's text", UNCONFIRMED])
def test_messages_behind_one_with_its_own_fault_are_kept(outbox, store, drop, reason):
    store("a1", "a2", "a3")
    first, *later = outbox.store.take(QUEUE, "relay", 60)
    outbox.store.settle(QUEUE, "relay", [], {first[0]: reason})
    assert drop("--yes")[:2] == (0, "1 dropped\n")
    assert outbox.store.peek(QUEUE) == later


def test_every_store_deletes_only_the_chosen_held_messages(history):
    store, queue = history.outbox, QUEUE._replace(trigger="book")
    outgoing = [Outgoing(queue.destination, body[0], body.encode()) for body in ("a1", "b1", "a2", "b2", "a3")]
    history.exchange([Complete(trigger="book", id="1", token="t", outgoing=outgoing)])
    store.settle(queue, "relay", [], {row[0]: "missing" for row in store.take(queue, "relay", 60)[:2]})
    first, second = refusals_in(store)
    held = held_behind([first])
    assert [delete_held(held), delete_held(held)] == [2, 0]
    for refusal in (first, second):
        refusal.resolve(retry=False)
    assert [row[2] for row in store.take(queue, "relay", 60)] == [b"b2"]


def test_messages_that_a_colleague_retries_during_the_question_are_not_dropped(outbox, missing, drop, monkeypatch):
    monkeypatch.setattr(click, "confirm", lambda *_, **__: refusals_in(outbox.store)[0].resolve(retry=True))
    _, out, err = drop()
    assert (out, "skipping 1 that changed" in err) == ("2 dropped, including 1 held\n", True)
    assert len(outbox.store.peek(QUEUE)) == 4
