"""Tests transactions with a store and through sessions of the public API (IF-28)."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection
from jmsclient.errors import (
    IllegalStateError,
    StoreError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.transport.contract import ACCEPT
from tests.support.embedded.client import Background, Client, Connect, content, query_store
from tests.support.waiting import wait_until


@pytest.fixture
def tx(connect: Connect, client: Client) -> Client:
    """Return a transacted client of the same broker."""
    return connect(transacted=True)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


def accept(client: Client, number: int, queue: str = "q") -> None:
    receiver, arrivals = client.take(number, queue, hand_over=True)
    receiver.settle(arrivals, ACCEPT)


# -- with a store --------------------------------------------------------------------------------------------------------


def rows(file: Path) -> list[str]:
    return [queue for (queue,) in query_store(file, "SELECT queue FROM messages ORDER BY sequence")]


@pytest.mark.rule("IF-28")
def test_commit_is_single_store_transaction(connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    client.send("in1", "in2")
    accept(tx, 2)
    tx.send("out1", content("not stored", persistent=False), queue="out")
    tx.send("out2", queue="out2")
    assert rows(file) == ["q", "q"]
    store = client.broker.store
    assert store is not None
    written = []
    write = store.write

    def record(changes: Any) -> None:
        written.append((sum(map(len, changes.inserts.values())), len(changes.deletes)))
        write(changes)

    monkeypatch.setattr(store, "write", record)
    tx.commit()
    assert written == [(2, 2)]
    assert rows(file) == ["out", "out2"]
    assert client.bodies("out") == ["out1", "not stored"]


@pytest.mark.rule("IF-28")
def test_full_disk_fails_commit_and_requeues_messages(connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    client.send("in1", "in2", "in3")
    accept(tx, 2)
    tx.send("out", queue="out")
    store = client.broker.store
    assert store is not None

    def full(changes: Any) -> None:
        raise StoreError("no space left")

    monkeypatch.setattr(store, "write", full)
    with pytest.raises(TransactionRolledBackError, match="no space left"):
        tx.commit()
    monkeypatch.undo()
    assert client.counts("out") == (0, 0)
    assert client.bodies() == ["in1", "in2", "in3"]
    assert [count for _, count in client.states()] == [1, 1, 0]
    accept(tx, 3)
    tx.send("out", queue="out")
    tx.commit()
    assert rows(file) == ["out"]
    assert (client.counts(), client.counts("out")) == ((0, 0), (1, 0))


@pytest.mark.rule("IF-28")
def test_commit_being_written_survives_connection_loss(connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing the session must not requeue messages whose commit is being written."""
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    client.send("in")
    accept(tx, 1)
    tx.send("out", queue="out")
    store = client.broker.store
    assert store is not None
    write, begun, proceed = store.write, threading.Event(), threading.Event()

    def slow(changes: Any) -> None:
        begun.set()
        assert proceed.wait(60)
        write(changes)

    monkeypatch.setattr(store, "write", slow)
    committing = Background(tx.commit)
    assert begun.wait(30)
    (owner,) = {info.owner for info in client.admin.messages("q")}
    with pytest.raises(IllegalStateError, match="being committed"):
        client.admin.recover_stuck(str(owner))
    tx.transport.lose()
    assert client.counts() == (0, 1)
    proceed.set()
    committing.result()
    wait_until(lambda: client.counts() == (0, 0))
    assert client.counts("out") == (1, 0)
    assert rows(file) == ["out"]


def test_commit_that_times_out_is_in_doubt(connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The commit reports neither success nor rollback, and the next transaction starts empty (IF-28)."""
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    tx.send("out", queue="out")
    store = client.broker.store
    assert store is not None
    write, proceed = store.write, threading.Event()

    def slow(changes: Any) -> None:
        assert proceed.wait(60)
        write(changes)

    monkeypatch.setattr(store, "write", slow)
    with pytest.raises(TransactionInDoubtError):
        tx.session.commit(client.clock.deadline(0.1))
    proceed.set()
    tx.commit()
    wait_until(lambda: client.counts("out") == (1, 0))


@pytest.mark.rule("IF-11")
def test_rollback_stores_delivery_count(connect: Connect, file: Path) -> None:
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    client.send("a")
    accept(tx, 1)
    tx.rollback()
    tx.transport.close(None)
    client.transport.close(None)
    assert connect(url).states() == [("visible", 1)]


def test_uncommitted_sends_are_not_stored(connect: Connect, file: Path) -> None:
    url = f"embedded:?store={file}"
    tx = connect(url, transacted=True)
    tx.send("a")
    assert rows(file) == []
    tx.transport.close(None)
    again = connect(url)
    assert again.admin.destinations() == []


# -- through sessions of the public API ----------------------------------------------------------------------------------


@pytest.mark.parametrize("prefetch", [0, 1, 10])
def test_transacted_session_redelivers_only_rolled_back_messages(client: Client, connection: Connection, prefetch: int) -> None:
    client.send(*map(str, range(1, 13)))
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("q", prefetch=prefetch)

        def take(number: int) -> list[tuple[str | None, int]]:
            received = [consumer.receive(5) for _ in range(number)]
            return [(message.text, message.delivery_count) for message in received if message is not None]

        assert take(4) == [(str(index), 1) for index in range(1, 5)]
        session.commit()
        take(3)
        session.rollback()
        assert take(8) == [(str(index), 2 if index < 8 else 1) for index in range(5, 13)]
        session.commit()
    assert client.counts() == (0, 0)
    assert client.stats().messages_acknowledged == 12


@pytest.mark.parametrize("prefetch", [0, 10])
def test_higher_priority_message_overtakes_redelivered_messages(client: Client, connection: Connection, prefetch: int) -> None:
    client.send("a", "b")
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("q", prefetch=prefetch)
        assert [consumer.receive(5) is not None for _ in range(2)] == [True, True]
        session.rollback()
        if prefetch:
            consumer.quiesce()
            while consumer.receive_no_wait() is not None:
                pass
            session.rollback()
            consumer.close()
            consumer = session.create_consumer("q", prefetch=0)
        client.send(content("c", priority=9))
        received = [consumer.receive(5) for _ in range(3)]
        assert [message.text for message in received if message is not None] == ["c", "a", "b"]
        session.commit()


def test_insertion_pause_withholds_messages_of_transacted_sessions(client: Client, connection: Connection) -> None:
    """Commit and rollback succeed during the pause, `receive` returns nothing, and all four messages are visible
    after the resume.
    """
    admin = connection.administration
    client.send("m4")
    t1, t2 = (connection.create_session(AcknowledgeMode.TRANSACTED) for _ in range(2))
    consumer = t2.create_consumer("q", prefetch=0)
    assert consumer.receive(5) is not None
    t1.create_producer("q").send_many(["m1", "m2"])
    with connection.create_session() as session:
        session.create_producer("q", delivery_delay=0.1).send("m3")
    admin.pause_insertion("q")
    t1.commit()
    wait_until(lambda: admin.statistics("q").pending_by_kind.unborn == 0)
    t2.rollback()
    assert consumer.receive(0.1) is None
    assert client.counts() == (0, 4)
    admin.resume_insertion("q")
    assert client.counts() == (4, 0)
    bodies = client.bodies()
    assert sorted(map(str, bodies)) == ["m1", "m2", "m3", "m4"]
    assert bodies.index("m1") < bodies.index("m2")
    received = consumer.receive(5)
    assert received is not None
    assert (received.text, received.delivery_count) == ("m4", 2)
    for other_session in (t1, t2):
        other_session.close()
