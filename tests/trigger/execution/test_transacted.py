"""Tests transacted triggers (TR-37, TR-46, TR-62).

Each handler has its own session, prefetch window and transaction. A commit marks the message `completed`, and a rollback marks it
`retrying`.
"""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, IllegalStateError, Message, MessageTooLargeError, Retry, Session, TransientError, Worker
from jmsclient.errors import ConfigurationError, TransactionInDoubtError, TransactionRolledBackError, UnsupportedFeatureError
from jmsclient.events import Event
from jmsclient.history import State, open_history
from jmsclient.testing import ScriptedBackend, TestBroker
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.sender import DuplicateIdError
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

Q = "queue:///orders"
OUT = "queue:///invoices"


def bodies(broker: TestBroker, queue: str) -> list[Any]:
    return [message.body for message in broker.messages(queue)]


@pytest.mark.rule("TR-62")
def test_sends_and_acknowledgement_share_one_transaction() -> None:
    history = open_history("memory:")
    observed: list[tuple[list[Any], State | None]] = []
    worker = Worker(history=history)

    with TestBroker() as broker:
        config_of(worker).url = broker.url

        @worker.trigger(Q, transacted=True)
        def book(body: str, session: Session, delivery: Delivery) -> None:
            session.create_producer(OUT).send(f"{body} by session")
            delivery.send(OUT, f"{body} by delivery")
            entry = history.lookup(Q, str(delivery.message.properties["uuid"]), source="uuid")
            observed.append((bodies(broker, OUT), entry.state if entry else None))

        with worker:
            for number in "12":
                broker.send(Q, number, properties={"uuid": number})
                wait_until(lambda number=number: worker.triggers[Q].counters["completed"] == int(number))
        assert observed == [([], State.PROCESSING), (["1 by session", "1 by delivery"], State.PROCESSING)]
        assert bodies(broker, OUT) == ["1 by session", "1 by delivery", "2 by session", "2 by delivery"]
        assert bodies(broker, Q) == []


@pytest.mark.rule("TR-46")
def test_handler_error_rolls_back_sends() -> None:
    history = open_history("memory:")
    attempts: list[int] = []
    worker = Worker(history=history)

    @worker.trigger(Q, transacted=True, on_error="redeliver")
    def book(body: str, session: Session, delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        session.create_producer(OUT).send(f"attempt {delivery.attempt}")
        if delivery.attempt == 1:
            raise ValueError("no")
        if delivery.attempt == 2:
            session.rollback()

    with TestBroker(worker) as broker:
        broker.send(Q, "a", properties={"uuid": "1"})
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        assert bodies(broker, OUT) == ["attempt 3"]
        assert bodies(broker, Q) == []
    assert attempts == [1, 2, 3]


@pytest.mark.rule("TR-57")
def test_each_retry_has_its_own_transaction() -> None:
    worker = Worker(history="memory:")

    @worker.trigger(Q, transacted=True, retry=Retry(1, first=0.01, factor=1))
    def book(session: Session, delivery: Delivery) -> None:
        session.create_producer(OUT).send(f"attempt {delivery.attempt}")
        if delivery.attempt == 1:
            raise TransientError("busy")

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        assert bodies(broker, OUT) == ["attempt 2"]


@pytest.mark.rule("TR-45")
def test_transacted_trigger_consumes_duplicate_parked_and_dead_lettered_messages(tmp_path: Path) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    history.complete(Q, "done", source="uuid", token="earlier")
    history.claim(Q, "doubt", source="uuid", lease=0.0)
    worker = Worker(history=history)

    @worker.trigger(Q, transacted=True)
    def book(body: str, session: Session) -> None:
        session.create_producer(OUT).send("lost")
        raise ValueError("no")

    with TestBroker(worker) as broker:
        for uuid in ("done", "doubt", "bad"):
            broker.send(Q, uuid, properties={"uuid": uuid})
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        wait_until(lambda: bodies(broker, Q) == [])
        assert bodies(broker, "queue:///DLQ") == ["bad"]
        assert bodies(broker, OUT) == []
        counters = worker.triggers[Q].counters
        assert (counters["duplicate"], counters["parked"], counters["dead_lettered"]) == (1, 1, 1)
        worker.stop()
        assert bodies(broker, Q) == []
    history.close()


@pytest.mark.rule("TR-62")
def test_each_handler_has_its_own_session_and_prefetch_window(backend: ScriptedBackend) -> None:
    sessions: set[int] = set()
    together = threading.Barrier(3)
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, transacted=True, concurrency=3, prefetch=2)
    def book(session: Session) -> None:
        sessions.add(id(session))
        together.wait(60)

    with worker:
        wait_until(lambda: backend.demand(Q) == 6)  # three lanes with a prefetch of two each
        backend.deliver(Q, [str(number) for number in range(6)])
        wait_until(lambda: len(backend.settlements) == 6)
        assert worker.triggers[Q].counters["new"] == 6
        assert worker.triggers[Q].reset_counters()["completed"] <= 6
    assert len(sessions) == 3


@pytest.mark.rule("TR-59")
@pytest.mark.parametrize("concurrency", [1, 3])
def test_suspension_and_disable_apply_to_all_lanes(backend: ScriptedBackend, concurrency: int) -> None:
    ready = threading.Event()
    ran: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, transacted=True, concurrency=concurrency, prefetch=2, on_retry_failure="suspend")
    def book(body: str) -> None:
        if not ready.is_set():
            raise TransientError("busy")
        ran.append(body)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, "1")
        wait_until(lambda: trigger.state == "suspended")
        wait_until(lambda: backend.demand(Q) == 0)
        ready.set()
        trigger.resume()
        wait_until(lambda: ran == ["1"])
        assert trigger.disable() == 0
        assert backend.demand(Q) == 0
        trigger.enable()
        wait_until(lambda: backend.demand(Q) == 2 * concurrency)


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize(
    ("error", "state", "event"),
    [
        (TransactionInDoubtError("no answer"), State.PROCESSING, "commit_in_doubt"),
        (TransactionRolledBackError("undone"), State.RETRYING, "commit_rolled_back"),
    ],
)
def test_entry_stays_processing_after_an_in_doubt_commit_and_is_retrying_after_a_rollback(
    events: list[Event], monkeypatch: pytest.MonkeyPatch, error: Exception, state: State, event: str
) -> None:
    history = open_history("memory:")
    commits: list[int] = []
    real_commit = HandlerTransaction._commit

    def commit(self: HandlerTransaction) -> None:
        commits.append(1)
        if len(commits) == 1:
            raise error
        real_commit(self)

    monkeypatch.setattr(HandlerTransaction, "_commit", commit)
    worker = Worker(history=history)
    ran: list[int] = []

    @worker.trigger(Q, transacted=True, lease=30.0)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.attempt)

    with TestBroker(worker) as broker:
        broker.send(Q, "a", properties={"uuid": "1"})
        wait_until(lambda: any(emitted.name == event for emitted in events))
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        if state is State.PROCESSING:
            assert entry.state is state
            wait_until(lambda: worker.triggers[Q].pipeline.running_messages == 0)
        else:
            wait_until(lambda: history.lookup(Q, "1", source="uuid").state is state)  # type: ignore[union-attr]
    assert ran == [1]


def test_handler_cannot_commit_or_close_session() -> None:
    refused: list[str] = []
    worker = Worker(history="memory:")

    @worker.trigger(Q, transacted=True)
    def book(session: Session) -> None:
        for call in (session.commit, session.close):
            with pytest.raises(IllegalStateError, match="after the handler returns"):
                call()
            refused.append(call.__name__)

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
    assert refused == ["commit", "close"]


@pytest.mark.rule("TR-48")
@pytest.mark.parametrize("asynchronous", [False, True])
def test_batch_is_one_transaction(asynchronous: bool) -> None:
    worker = Worker(history="memory:")
    sizes: list[int] = []

    def book(messages: list[Message], session: Session) -> None:
        sizes.append(len(messages))
        session.create_producer(OUT).send(str(len(messages)))
        if len(sizes) == 1:
            raise TransientError("busy")

    async def book_async(messages: list[Message], session: Session) -> None:
        book(messages, session)

    worker.trigger(Q, transacted=True, batch=3, retry=Retry(1, first=0.01, factor=1))(book_async if asynchronous else book)
    with TestBroker() as broker:
        for number in range(3):
            broker.send(Q, str(number))
        config_of(worker).url = broker.url
        with worker:
            wait_until(lambda: worker.triggers[Q].counters["completed"] == 3)
        assert bodies(broker, OUT) == [str(size) for size in sizes[1:]]
        assert bodies(broker, Q) == []


@pytest.mark.rule("TR-62")
def test_session_parameter_requires_transacted_trigger_and_provider_support() -> None:
    worker = Worker()

    def book(session: Session) -> None: ...

    with pytest.raises(ConfigurationError, match="transacted=True"):
        worker.trigger(Q)(book)
    with ScriptedBackend(capabilities=Capabilities(drain="yes", reject="dead_letter")) as backend:
        config_of(worker).url = backend.url
        worker.trigger(Q, transacted=True)(book)
        with pytest.raises(UnsupportedFeatureError, match="does not support transactions"):
            worker.start()


@pytest.mark.rule("TR-37")
def test_copy_of_a_message_whose_commit_was_not_confirmed_is_in_doubt(backend: ScriptedBackend, tmp_path: Path) -> None:
    """This is the state after a crash between the commit and the `completed` record: the message is consumed and its sends are
    committed.
    """
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    worker = Worker(backend.url, history=history)
    ran: list[str] = []

    @worker.trigger(Q, transacted=True, lease=0.1)
    def book(body: str, delivery: Delivery) -> None:
        ran.append(body)
        delivery.send(OUT, body)

    with worker:
        backend.refuse_commits(TransactionInDoubtError("no answer"), applied=True)
        backend.deliver(Q, Message("a", properties={"uuid": "1"}))
        wait_until(lambda: [content.body() for content in backend.waiting(OUT)] == ["a"])
        backend.refuse_commits(None)
        backend.deliver(Q, Message("a", properties={"uuid": "1"}))
        wait_until(lambda: [parked_message.reason for parked_message in history.in_doubt(Q)] == ["abandoned"])
    assert ran == ["a"]
    history.close()


@pytest.mark.rule("TR-37")
def test_rollback_of_unrelated_transaction_does_not_acknowledge_message() -> None:
    worker = Worker(history="memory:")

    @worker.trigger(Q, transacted=True)
    def book(body: str, delivery: Delivery) -> None:
        if delivery.attempt == 1:
            raise TransactionRolledBackError("of a session on another connection")
        delivery.send(OUT, body)

    with TestBroker(worker) as broker:
        broker.send(Q, "a")
        wait_until(lambda: bodies(broker, OUT) == ["a"])


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize("history", [None, "memory:"])
@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("cause", [None, MessageTooLargeError("2 MB")], ids=["known id", "too large"])
@pytest.mark.slow_except(2)
def test_commit_that_is_refused_permanently_fails_its_message_after_one_run(backend, monkeypatch, history, concurrency, cause):
    error = TransactionRolledBackError("refused") if cause else DuplicateIdError("a known id")
    error.__cause__ = cause
    worker, ran, commit = Worker(backend.url, history=history), [], ScriptedSession.commit

    def refuse_the_first(session, deadline):
        backend.refuse_commits(None if refusals else error)
        refusals.append(True)
        commit(session, deadline)

    refusals = []
    monkeypatch.setattr(ScriptedSession, "commit", refuse_the_first)

    @worker.trigger(Q, transacted=True, concurrency=concurrency, on_error="acknowledge")
    def book(body: str, delivery: Delivery) -> None:
        ran.append(body)
        delivery.send(OUT, body)

    with worker:
        backend.deliver(Q, Message("known"))
        wait_until(lambda: worker.triggers[Q].counters["failed"] == 1)
        backend.deliver(Q, Message("next"))
        wait_until(lambda: [content.body() for content in backend.waiting(OUT)] == ["next"])
    assert ran == ["known", "next"]


@pytest.mark.rule("TR-37")
def test_oversized_commit_of_a_batch_does_not_fail_its_first_message(backend):
    error = TransactionRolledBackError("refused")
    error.__cause__ = MessageTooLargeError("2 MB")
    worker, calls = Worker(backend.url, history="memory:"), []

    @worker.trigger(Q, transacted=True, batch=2, batch_wait=5, on_error="acknowledge")
    def book(bodies: list[str]) -> None:
        backend.refuse_commits(None if calls else error)
        calls.append(bodies)

    with worker:
        backend.deliver(Q, ["small", "large"])
        wait_until(lambda: any("small" in bodies for bodies in calls[1:]))
    assert calls[0] == ["small", "large"]
