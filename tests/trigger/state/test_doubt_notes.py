"""A parked copy keeps what its resolver found. The note is never outdated, and never becomes part of a message."""

import threading
from contextlib import contextmanager
from dataclasses import replace

import pytest

from jmsclient import Message, Queue, Status, TriggerOptions, Worker, connect
from jmsclient.history import open_history
from jmsclient.history.commands import Claim, Decide, Join, split_frames
from jmsclient.history.results import ParkedMessage
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import decode, encode, replace_doubt_note
from jmsclient.message.unreadable import readable
from jmsclient.testing import TestBroker
from jmsclient.trigger.state.doubt_notes import DoubtNote, note_of, with_note
from jmsclient.trigger.state.parked_sends import outgoing_of, with_outgoing
from tests.support.history import history  # noqa: F401
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-34")
PENDING = "payment 77 is pending"
NOTE = DoubtNote(reason="resolver", asked_because="abandoned", text=PENDING)
CONTENT = PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", destination="queue:///orders", timestamp=1.0)


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.05)


@pytest.fixture
def sqlite(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as opened:
        yield opened


def pending(request):
    return Status.IN_DOUBT, PENDING


def parked_copy(envelope, source="uuid", **fields):
    fields = {"reason": "resolver", "delivery_count": 1, "age": 0, "copies": 0, "owner": None, "attempt": 1} | fields
    return ParkedMessage(trigger="book", id="17", source=source, envelope=envelope, **fields)


def wait_for_parked(store, reason, attempt=1):
    def find():
        return [parked for parked in store.in_doubt("book") if (parked.reason, parked.attempt) == (reason, attempt)]

    wait_until(find, message=lambda: repr(store.in_doubt()))
    return find()[0]


@contextmanager
def after_crash(store, resolver=pending, handler=lambda: None, **settings):
    """Run a worker that receives message 17, whose earlier run was abandoned, and yield the broker."""
    store.claim("book", "17", source="uuid", lease=0.0)
    with TestBroker() as broker:
        worker = Worker(broker.url, history=store)
        worker.trigger("orders", name="book", resolver=resolver, **{"in_doubt": "park"} | settings)(handler)
        with worker:
            broker.send("queue:///orders", Message("tea", properties={"uuid": "17"}))
            yield broker


def abandon_decided_run(store, source="uuid"):
    """Decide a message as New, and claim it as a worker that crashes at once."""
    key = {"trigger": "book", "id": "17", "source": source, "token": "crashed"}
    assert store.exchange([Decide(**key, by="ada"), Claim(**key, decided=True, lease=0.0)])[1].done


def test_every_history_keeps_the_note_until_the_message_is_parked_again(history):  # noqa: F811
    history.park("book", "17", source="uuid", token="t", envelope=with_note(encode(CONTENT), "uuid", NOTE), reason="resolver")
    assert note_of(wait_for_parked(history, "resolver")) == NOTE
    abandon_decided_run(history)
    assert [note_of(parked) for parked in history.find_parked("17")] == [None]
    if not history.durable:
        return  # a worker does not park in it
    with TestBroker() as broker:
        worker = Worker(broker.url, history=history)
        worker.trigger("orders", name="book", resolver=lambda request: (Status.IN_DOUBT, "refunded"))(lambda: None)
        with worker:
            assert note_of(wait_for_parked(history, "resolver", attempt=2)) == replace(NOTE, text="refunded")


def refuse(request):
    raise ConnectionError("the bank\nis down")


@pytest.mark.parametrize(
    ("resolver", "reason", "text"),
    [
        (pending, "resolver", PENDING),
        (lambda request: Status.IN_DOUBT, "resolver", None),
        (lambda request: (Status.IN_DOUBT, "é" * 500), "resolver", "é" * 500),
        (lambda request: (Status.IN_DOUBT, "é" * 1_000_000), "resolver", "é" * 499 + "…"),
        (lambda request: (Status.IN_DOUBT, "\x00\x1b\n\ud800"), "resolver", "\x00\x1b\n\\ud800"),
        (refuse, "resolver_failed", "the resolver raised ConnectionError: the bank is down"),
        (lambda request: "yes", "resolver_failed", "a resolver returned 'yes': expected Status.NEW, DUPLICATE or IN_DOUBT"),
    ],
    ids=["explained", "unexplained", "longest", "too long", "control characters", "error", "invalid result"],
)
@pytest.mark.slow_except(2)
def test_parked_copy_has_the_resolvers_text(sqlite, resolver, reason, text):
    with after_crash(sqlite, resolver):
        parked = wait_for_parked(sqlite, reason)
    assert note_of(parked) == DoubtNote(reason=reason, asked_because="abandoned", text=text)
    assert decode(parked.envelope).properties() == {"uuid": "17"}


def test_timeout_leaves_a_note(sqlite):
    release = threading.Event()
    with after_crash(sqlite, lambda request: release.wait(TIMEOUT), options=TriggerOptions(resolver_timeout=0.01)):
        note = note_of(wait_for_parked(sqlite, "resolver_timed_out"))
        release.set()
    assert (note.asked_because, note.text) == ("abandoned", "the resolver timed out")


@pytest.mark.parametrize("on_error", ["redeliver", "dead_letter"])
def test_note_reaches_neither_the_handler_nor_a_later_copy(sqlite, on_error):
    seen = []

    def book(message: Message):
        seen.append(message.content.encoded())
        raise KeyError("no seat")

    with after_crash(sqlite, handler=book, on_error=on_error) as broker:
        wait_for_parked(sqlite, "resolver")
        sqlite.decide("book", "17", Status.NEW, by="ada", source="uuid")
        if on_error == "redeliver":
            seen.append(wait_for_parked(sqlite, "failed", attempt=2).envelope)
        else:
            with connect(broker.url) as connection:
                seen.append(encode(connection.create_session().create_consumer("DLQ").receive(TIMEOUT).content))
    assert [(b"tea" in data, PENDING.encode() in data) for data in seen] == [(True, False)] * 2


def test_run_after_the_resolvers_call_outdates_its_note(sqlite):
    release = threading.Event()
    with after_crash(sqlite, lambda request: (Status.NEW, PENDING), lambda: release.wait(TIMEOUT), timeout=0.01):
        parked = wait_for_parked(sqlite, "timeout", attempt=2)
        release.set()
    assert PENDING.encode() not in parked.envelope


def test_join_set_has_a_note_and_runs_without_it(sqlite):
    members = [encode(CONTENT)] * 2
    for slot in ("queue:///orders", "queue:///payments"):
        key = {"trigger": "book", "id": "17", "source": "activation", "token": slot}
        sqlite.exchange([Join(**key, place=slot, member=slot, needed=2, expires=60, envelope=members[0])])
    abandon_decided_run(sqlite, source="activation")
    seen = []
    with TestBroker() as broker:
        worker = Worker(broker.url, history=sqlite)

        @worker.join(["orders", "payments"], "and", "order", name="book", resolver=pending)
        def book(messages: list[Message]):
            seen.extend(message.content.encoded() for message in messages)

        with worker:
            parked = wait_for_parked(sqlite, "resolver")
            assert note_of(parked) == NOTE
            assert split_frames(parked.envelope)[1:] == members[1:]
            sqlite.decide("book", "17", Status.NEW, by="ada", source="activation")
            wait_until(lambda: len(seen) == 2)
    assert seen == members


def test_note_and_unconfirmed_sends_leave_each_other_intact():
    envelope = with_note(with_outgoing(encode(CONTENT), "uuid", [(Queue("receipts"), CONTENT)]), "uuid", NOTE)
    assert note_of(parked_copy(envelope)) == NOTE
    for each in (envelope, with_note(envelope, "uuid", None)):
        assert [content.body() for _, content in outgoing_of(parked_copy(each))] == ["tea"]


def test_substitute_for_an_unreadable_message_lacks_the_note():
    envelope = with_note(encode(CONTENT) + b"\xff", "uuid", NOTE)
    assert note_of(parked_copy(envelope)) == NOTE
    assert readable(decode(envelope)).body() == encode(CONTENT) + b"\xff"


def test_note_of_another_reason_is_ignored():
    """An older release parks a failed message again with its envelope unchanged."""
    assert note_of(parked_copy(with_note(encode(CONTENT), "uuid", NOTE), reason="failed")) is None


@pytest.mark.parametrize("source", ["uuid", "activation"])
@pytest.mark.parametrize("envelope", [b"", b"JM", b"JM\x01\0\0\0\x02[]", replace_doubt_note(encode(CONTENT), {"text": 5})])
def test_damaged_copy_has_no_note(envelope, source):
    assert note_of(parked_copy(envelope, source)) is None
