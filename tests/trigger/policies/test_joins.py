"""Tests AND, OR and XOR joins by activation id. Sets survive a restart, and expired sets are parked (TR-63)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker
from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, HistoryTransaction, SqlHistory, State, open_history
from jmsclient.history.commands import Claim
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import FAILED_AT, FAILED_RUN
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.sending.dead_letters import ORIGINAL_DESTINATION
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

A, B = "queue:///orders", "queue:///payments"
J = "booking"


@pytest.fixture(autouse=True)
def poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.05)


@pytest.fixture(params=["sqlite", pytest.param("redis", marks=pytest.mark.real)])
def history(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DocumentHistory]:
    url = f"sqlite:{tmp_path / 'history.db'}" if request.param == "sqlite" else request.getfixturevalue("redis_url")
    with open_history(url, namespace=tmp_path.name) as opened:
        yield opened


def part(body: Any, uuid: str, activation: str | None = "x") -> Message:
    return Message(body, properties={"uuid": uuid} | ({} if activation is None else {"activation": activation}))


@dataclass
class Paid:
    amount: int


@pytest.mark.rule("TR-63")
def test_and_join_runs_a_complete_set_once_with_its_messages_in_declared_order(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    ran: list[Any] = []
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J)
    def book(messages: list[Message], bodies: list[dict[str, Any]], delivery: Delivery) -> None:
        ran.append([(message.properties["uuid"], body) for message, body in zip(messages, bodies, strict=True)])
        delivery.send("queue:///done", str(delivery.attempt))

    with worker:
        backend.deliver(B, [part({"amount": 1}, "b1"), part({"amount": 2}, "b2", "y")])
        wait_until(lambda: len(backend.settlements) == 2)  # the members are acknowledged once the history has stored them
        assert ran == []
        backend.deliver(B, [part({"amount": 1}, "b1")])  # a second copy of a member
        wait_until(lambda: worker.triggers[J].counters["duplicate"] == 1)
        backend.deliver(A, [part({"id": 7}, "a1")])
        wait_until(lambda: len(backend.waiting("queue:///done")) == 1)
        backend.deliver(A, [part({"id": 7}, "a1")])
        wait_until(lambda: worker.triggers[J].counters["duplicate"] == 2)
    assert ran == [[("a1", {"id": 7}), ("b1", {"amount": 1})]]
    assert set(verbs(backend)) == {Verb.ACCEPT}
    for uuid in ("a1", "b1", "b2"):
        entry = history.lookup(J, uuid, source="uuid")
        assert entry is not None
        assert entry.state is State.JOINED
    assert history.in_doubt(J) == []


@pytest.mark.rule("TR-63")
def test_join_set_is_kept_across_a_restart_and_retried_after_a_transient_error(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    attempts: list[int] = []

    def create_worker() -> Worker:
        worker = Worker(backend.url, history=history)

        @worker.join(
            [A, B], "and", lambda message: str(message.properties["activation"]), name=J, retry=Retry(1, first=0.01, factor=1)
        )
        def book(messages: list[Message], delivery: Delivery) -> None:
            attempts.append(delivery.attempt)
            if len(attempts) == 1:
                raise TransientError("busy")

        return worker

    with create_worker():
        backend.deliver(A, part("a", "a1"))
        wait_until(lambda: len(backend.settlements) == 1)
    with create_worker() as worker:
        backend.deliver(B, part("b", "b1"))
        wait_until(lambda: worker.triggers[J].counters["completed"] == 2)  # the member and the set each count once
    assert attempts == [1, 2]


@pytest.mark.rule("TR-63")
def test_expired_join_set_is_parked_and_runs_with_missing_members_if_decided_new(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    ran: list[list[str]] = []
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", 0.1, name=J)
    def book(bodies: list[str]) -> None:
        ran.append(bodies)

    with worker:
        backend.deliver(A, part("alone", "a1"))
        wait_until(lambda: [parked_message.reason for parked_message in history.in_doubt(J)] == ["join_expired"])
        backend.deliver(B, part("late", "b1"))
        wait_until(
            lambda: sorted(parked_message.reason for parked_message in history.in_doubt(J)) == ["join_expired", "join_taken"]
        )
        history.decide(J, "x", Status.NEW, "ada")
        wait_until(lambda: ran == [["alone"]])
        history.decide(J, "b1", Status.DUPLICATE, "ada")
        wait_until(lambda: history.in_doubt(J) == [] and history.decided(J) == [])
    assert ran == [["alone"]]


@pytest.mark.rule("TR-63")
def test_second_message_from_the_same_destination_for_a_join_set_is_parked(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    ran: list[list[str]] = []
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J)
    def book(bodies: list[str]) -> None:
        ran.append(bodies)

    with worker:
        backend.deliver(A, [part("first", "a1"), part("second", "a2")])
        wait_until(
            lambda: [(parked_message.id, parked_message.reason) for parked_message in history.in_doubt(J)] == [("a2", "join_taken")]
        )
        backend.deliver(B, part("b", "b1"))
        wait_until(lambda: ran == [["first", "b"]])


@pytest.mark.rule("TR-63")
def test_xor_join_runs_only_first_message(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "xor", "activation", name=J)
    def book(body: str, delivery: Delivery) -> None:
        ran.append(body)

    with worker:
        backend.deliver(A, part("first", "a1"))
        wait_until(lambda: ran == ["first"])
        backend.deliver(B, [part("second", "b1"), part("other", "b2", "y")])
        wait_until(lambda: ran == ["first", "other"])
        wait_until(lambda: len(backend.settlements) == 3)
    assert set(verbs(backend)) == {Verb.ACCEPT}
    assert history.in_doubt(J) == []


@pytest.mark.rule("TR-63")
def test_or_join_runs_every_message(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.join([A, B], "or", "activation", name=J)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(A, part("a", "1"))
        backend.deliver(B, [part("b", "2", None), part("a", "1")])
        wait_until(lambda: len(backend.settlements) == 3)
        assert worker.triggers[J].counters["duplicate"] == 1  # all destinations of the join share one history
        assert worker.triggers[J].disable() == 0
        assert (backend.demand(A), backend.demand(B)) == (0, 0)
    assert sorted(ran) == ["a", "b"]


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize("kind", ["and", "xor"])
def test_message_without_activation_id_is_dead_lettered(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], kind: Any
) -> None:
    worker = Worker(backend.url, history=history)

    def both(bodies: list[str]) -> None: ...

    def first(body: str) -> None: ...

    worker.join([A, B], kind, "activation", name=J, error_destination="queue:///errors")(both if kind == "and" else first)
    with worker:
        backend.deliver(A, part("a", "a1", None))
        wait_until(lambda: len(backend.waiting("queue:///errors")) == 1)
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert [event.name for event in events].count("no_activation") == 1


@pytest.mark.rule("TR-36")
def test_message_with_an_abandoned_claim_is_still_added_to_its_join_set(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[list[str]] = []
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J)
    def book(bodies: list[str]) -> None:
        ran.append(bodies)

    history.claim(J, "a1", source="uuid", token="dead", lease=0.0)
    with worker:
        backend.deliver(A, part("a", "a1"), delivery_count=2)
        backend.deliver(B, part("b", "b1"))
        wait_until(lambda: ran == [["a", "b"]])


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"history": "memory:"}, "must be durable"),
        ({"history": None}, "must be durable"),
        ({"transacted": True}, "cannot be transacted"),
        ({"batch": 2}, "cannot be transacted or a batch"),
    ],
)
@pytest.mark.parametrize("kind", ["and", "xor"])
def test_unsupported_join_settings_are_rejected(
    backend: ScriptedBackend, tmp_path: Path, kind: Any, settings: dict[str, Any], text: str
) -> None:
    worker = Worker(backend.url, history=f"sqlite:{tmp_path / 'history.db'}")

    def both(bodies: list[str]) -> None: ...

    def first(body: str) -> None: ...

    worker.join([A, B], kind, "activation", **settings)(both if kind == "and" else first)
    with pytest.raises(ConfigurationError, match=text):
        worker.start()
    worker.stop()


@pytest.mark.rule("TR-63")
def test_join_arguments_are_validated_at_declaration() -> None:
    worker = Worker()
    for destinations, kind, activation in (([A], "and", "x"), ([A, A], "or", "x"), ([A, B], "nor", "x"), ([A, B], "and", "")):
        with pytest.raises(ConfigurationError):
            worker.join(destinations, kind, activation)  # type: ignore[arg-type]
    with pytest.raises(ConfigurationError, match="list"):
        worker.join([A, B], "and", "x")(lambda body: None)


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("kind", ["and", "xor"])
@pytest.mark.parametrize("edit", ["", " with an operator's correction"], ids=["unchanged", "edited"])
def test_dead_lettered_set_runs_once_when_members_are_requeued(
    backend: ScriptedBackend, history: DocumentHistory, kind: Any, edit: str
) -> None:
    ran: list[list[str]] = []
    broken = True
    errors = "queue:///errors"
    worker = Worker(backend.url, history=history)

    def work(messages: list[Message]) -> None:
        ran.append([str(message.properties["uuid"]) for message in messages])
        if broken:
            raise KeyError("a bug")

    if kind == "and":

        @worker.join([A, B], kind, "activation", name=J, error_destination=errors)
        def book(messages: list[Message]) -> None:
            work(messages)

    else:

        @worker.join([A, B], kind, "activation", name=J, error_destination=errors)
        def first(message: Message) -> None:
            work([message])

    size = 2 if kind == "and" else 1
    with worker:
        backend.deliver(A, [part("a", "a1")])
        if kind == "and":
            backend.deliver(B, [part("b", "b1")])
        wait_until(lambda: len(backend.waiting(errors)) == size)
        wait_until(lambda: worker.triggers[J].counters["completed"] >= size + 1)
        # The members may have joined in any order.
        dead = sorted(backend.waiting(errors), key=lambda letter: str(letter.properties()["uuid"]))
        assert [letter.properties()[ORIGINAL_DESTINATION] for letter in dead] == [A, B][:size]
        broken = False
        copies = [Message(f"{letter.body()}{edit}", properties=dict(letter.properties())) for letter in dead]
        for message, destination in zip(copies, (A, B), strict=False):
            backend.deliver(destination, [message])
        wait_until(lambda: len(ran) == 2)
        wait_until(lambda: history.decided(J) == [])
        for message, destination in zip(copies, (A, B), strict=False):  # requeue the members a second time
            backend.deliver(destination, [message])
        wait_until(lambda: worker.triggers[J].counters["duplicate"] == size)
    assert ran == [["a1", "b1"][:size]] * 2
    assert history.in_doubt(J) == []


@pytest.mark.rule("TR-47")
def test_new_body_under_a_members_uuid_is_parked(backend, history):
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J)
    def book(messages: list[Message]) -> None:
        pass

    member = part("a", "a1")
    with worker:
        backend.deliver(A, [member])
        wait_until(lambda: worker.triggers[J].counters["completed"] == 1)
        backend.deliver(A, [Message("another body", properties=dict(member.properties))])
        wait_until(lambda: not backend.waiting(A) and history.in_doubt(J))
    assert [parked.reason for parked in history.in_doubt(J)] == ["id_reused"]


@pytest.mark.rule("TR-70")
def test_requeued_member_reruns_its_join_set_despite_an_abandoned_claim(backend, history):
    ran, errors = [], "queue:///errors"
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "xor", "activation", name=J, error_destination=errors)
    def first(body: str) -> None:
        ran.append(body)
        if len(ran) == 1:
            raise KeyError("a bug")

    history.exchange([Claim(trigger=J, id="a2", source="uuid", token="dead", history_ttl=60.0, lease=0.001)])
    with worker:
        backend.deliver(A, [part("a", "a1")])
        wait_until(lambda: backend.waiting(errors) and worker.triggers[J].counters["completed"] >= 2)
        (dead,) = backend.waiting(errors)
        backend.deliver(A, [Message("a", properties={**dead.properties(), "uuid": "a2"})])
        wait_until(lambda: len(ran) == 2)


@pytest.mark.rule("TR-63")
def test_surplus_member_of_a_join_set_is_parked_even_if_the_in_doubt_policy_is_run(backend, history):
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J, in_doubt="run")
    def book(messages: list[Message]) -> None:
        pass

    with worker:
        backend.deliver(A, [part("a", "a1"), part("a", "a2")])
        wait_until(lambda: len(backend.settlements) == 2)
    assert [parked_message.reason for parked_message in history.in_doubt(J) if parked_message.source == "uuid"] == ["join_taken"]


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize("uses_orm", [False, True])
def test_and_join_commits_its_writes_with_its_set(backend: ScriptedBackend, tmp_path: Path, uses_orm: bool) -> None:
    connect = partial(sqlite3.connect, tmp_path / "shop.db", timeout=30, check_same_thread=False)
    engine = create_engine("sqlite:///shop.db", creator=connect)

    def book(parts: list[str], delivery: Delivery, transaction: HistoryTransaction) -> None:
        transaction.connection.execute("INSERT INTO bookings VALUES (?, ?)", ("".join(parts), delivery.attempt))
        if delivery.attempt == 1:
            raise TransientError

    def book_with_orm(parts: list[str], delivery: Delivery, session: Session) -> None:
        session.execute(text("INSERT INTO bookings VALUES (:a, :b)"), {"a": "".join(parts), "b": delivery.attempt})
        if delivery.attempt == 1:
            raise TransientError

    with closing(connect()) as database, SqlHistory(engine if uses_orm else connect) as history:
        database.execute("CREATE TABLE bookings (parts, attempt)")
        worker = Worker(backend.url, history=history)
        worker.join([A, B], "and", "activation", name=J, retry=Retry(1, first=0.001))(book_with_orm if uses_orm else book)
        backend.deliver(A, part("a", "a1"))
        backend.deliver(B, part("b", "b1"))
        with worker:
            wait_until(lambda: worker.triggers[J].counters["completed"] == 3)
        assert database.execute("SELECT * FROM bookings").fetchall() == [("ab", 2)]
        assert (history.statistics(), history.in_doubt(J)) == ({"joined": 2, "completed": 1}, [])
    engine.dispose()


@pytest.mark.parametrize("is_hidden", [False, True])
def test_async_activation_is_refused(backend, tmp_path, is_hidden):
    async def order_id(message):
        return message.text

    def ship(order: str): ...

    def start(activation):
        worker = Worker(backend.url, history=f"sqlite:{tmp_path}/history.db")
        worker.join(["web", "phone"], "xor", activation=activation, name="ship")(ship)
        worker.start()
        return worker

    if not is_hidden:
        with pytest.raises(ConfigurationError, match="expected a plain function"):
            start(order_id)
        return
    worker = start(lambda message: order_id(message))
    try:
        backend.deliver("web", "1")
        wait_until(lambda: worker.triggers["ship"].counters["dead_lettered"] == 1)
    finally:
        worker.stop()


@pytest.mark.rule("TR-70")
def test_dead_letter_of_another_run_is_parked_if_its_set_has_finished(backend, history):
    worker = Worker(backend.url, history=history)

    @worker.join([A, B], "and", "activation", name=J)
    def book(messages: list[Message]): ...

    with worker:
        backend.deliver(A, part("a", "a1"))
        backend.deliver(B, part("b", "b1"))
        wait_until(lambda: worker.triggers[J].counters["completed"] == 3)
        record = {ORIGINAL_DESTINATION: A, FAILED_AT: 1, FAILED_RUN: "other"}
        backend.deliver(A, Message("a", properties={"uuid": "a2", "activation": "x", **record}))
        wait_until(lambda: len(backend.settlements) == 3)
    assert [(message.id, message.reason) for message in history.in_doubt(J)] == [("a2", "join_taken")]


class InvalidText(PlainContent):
    def body(self):
        raise MessageFormatError("not UTF-8")

    def undecoded_body(self):
        return b"caf\xe9"


@pytest.mark.parametrize(("hint", "first"), [(str, "tea"), (bytes, b"caf\xe9")], ids=["str", "bytes"])
def test_invalid_text_fills_a_slot_only_for_a_bytes_handler(backend, history, hint, first):
    worker, ran = Worker(backend.url, history=history), []

    def book(body):
        ran.append(body)

    book.__annotations__ = {"body": hint}
    worker.join([A, B], "xor", "activation", name=J, on_error="acknowledge")(book)
    with worker:
        backend.deliver(A, [InvalidText(kind=MessageKind.TEXT, body="", properties={"activation": "x"}), part("tea", "a2")])
        assert wait_until(lambda: ran) == [first]
