"""`park_for_trigger` parks a dead letter under the history entry of its own failed run."""

import pytest

from jmsclient import Message
from jmsclient.history import open_history
from jmsclient.history.commands import DEAD_LETTERED, Complete
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import FAILED_AT, FAILED_RUN, KEY, TRIGGER
from jmsclient.operations.dead_letters import park_for_trigger
from jmsclient.trigger.state.work_item import readable_body_hash, separate_id


@pytest.fixture
def store():
    with open_history("memory:") as history:
        yield history


def letter(run="run", trigger="billing"):
    properties = {TRIGGER: trigger, KEY: "7", FAILED_RUN: run, FAILED_AT: 1.0}
    headers = {"message_id": "ID:7", "destination": "queue:///errors", "persistent": True, "priority": 4, "timestamp": 1.0}
    return Message.received(PlainContent(kind=MessageKind.TEXT, body="tea", properties=properties, **headers), 1)


def complete(store, id_="7", source="key", **fields):
    store.exchange([Complete(trigger="billing", id=id_, source=source, **fields)])


def decided(store):
    return [(parked.id, parked.source, parked.decision) for parked in store.decided()]


@pytest.mark.parametrize(("outcome", "id_"), [(DEAD_LETTERED, "7"), ("joined", "7#run")])
def test_letter_keeps_its_id_unless_it_was_a_member_of_a_join(store, outcome, id_):
    complete(store, token="run", outcome=outcome, body_hash=b"hash")
    assert park_for_trigger(store, letter(), "ada") is None
    assert decided(store) == [(id_, "key", "new")]


def test_letter_with_a_reused_id_needs_its_separate_entry(store):
    complete(store, token="earlier", body_hash=b"other")
    assert park_for_trigger(store, letter(), "ada") == "it was already requeued and processed"
    own_id = separate_id("7", readable_body_hash(letter().content))
    complete(store, own_id, "id_reused", token="run", outcome=DEAD_LETTERED)
    assert park_for_trigger(store, letter(), "ada") is None
    assert decided(store) == [(own_id, "id_reused", "new")]


def test_letter_without_an_entry_is_not_confused_with_another_body_under_its_message_id(store):
    properties = {TRIGGER: "billing", FAILED_AT: 1.0}
    tea = PlainContent(kind=MessageKind.TEXT, body="tea", properties=properties, message_id="ID:7")
    assert park_for_trigger(store, Message.received(tea, 1), "ada") is None
    assert store.lookup_many("billing", [("ID:7", "JMSMessageID")])[0].body_hash == readable_body_hash(tea)


def test_letter_without_an_entry_gets_no_hash_under_its_key(store):
    assert park_for_trigger(store, letter(), "ada") is None
    assert store.lookup_many("billing", [("7", "key")])[0].body_hash is None


@pytest.mark.parametrize("run", ["run", ""])
def test_only_the_same_letter_can_be_parked_again(store, run):
    assert [park_for_trigger(store, letter(run), "ada") for _ in range(2)] == [None, None]
    assert "belongs to another run" in park_for_trigger(store, letter("other"), "ada")
    assert decided(store) == [("7", "key", "new")]


def test_letter_without_a_trigger_is_not_parked(store):
    assert park_for_trigger(store, letter(trigger=""), "ada") == "it does not name its trigger"
