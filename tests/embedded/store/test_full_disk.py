"""Tests a full disk: rollback and close still complete, and writes resume afterwards (IF-9, IF-14, IF-28)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient import AcknowledgeMode
from jmsclient import connect as connect_public
from jmsclient.errors import SendError, StoreError
from jmsclient_embedded.store.changes import Changes, Statement
from jmsclient_embedded.store.database import Store
from tests.support.embedded.client import Client, Connect
from tests.support.waiting import wait_until


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"embedded:?store={tmp_path / 'shop.db'}"


@pytest.fixture
def disk(client: Client, monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """Yield a monkeypatch context. After `fill_disk(disk)`, every store write fails until `disk.undo()`."""
    monkeypatch.setattr("jmsclient_embedded.broker.group_commit.RETRY_DELAY", 0.05)
    with monkeypatch.context() as disk:
        yield disk
    client.session.flush(None)


def fill_disk(disk: pytest.MonkeyPatch) -> None:
    def write(store: Store, changes: object) -> None:
        if changes:
            raise StoreError("no space left")

    disk.setattr(Store, "write", write)


@pytest.mark.parametrize("public", [False, True])
def test_rollback_succeeds_on_full_disk(client: Client, connect: Connect, url: str, disk: pytest.MonkeyPatch, public: bool) -> None:
    client.send("a", "b")
    if public:
        with connect_public(url) as connection, connection.create_session(AcknowledgeMode.TRANSACTED) as session:
            consumer = session.create_consumer("q", prefetch=1)
            assert consumer.receive(5) is not None
            fill_disk(disk)
            session.rollback()
            again = consumer.receive(5)
            assert again is not None
            assert (again.text, again.delivery_count) == ("a", 2)
            disk.undo()
            session.commit()
        assert client.bodies() == ["b"]
    else:
        tx = connect(transacted=True)
        receiver, arrivals = tx.take(1, hand_over=True)
        receiver.accept(arrivals[0])
        fill_disk(disk)
        tx.rollback()
        assert client.states() == [("visible", 1), ("visible", 0)]
        disk.undo()


@pytest.mark.rule("IF-9")
@pytest.mark.parametrize("mode", list(AcknowledgeMode), ids=lambda mode: mode.name)
@pytest.mark.slow
def test_session_closes_on_full_disk(client: Client, url: str, disk: pytest.MonkeyPatch, mode: AcknowledgeMode) -> None:
    client.send("a", "b")
    with connect_public(url) as connection:
        session = connection.create_session(mode)
        consumer = session.create_consumer("q")
        assert consumer.receive(5) is not None
        fill_disk(disk)
        consumer.close()
        session.close()
        assert [info.owner for info in client.admin.messages("q") if info.owner is not None] == []
        disk.undo()


def test_connection_closes_on_full_disk(client: Client, connect: Connect, disk: pytest.MonkeyPatch) -> None:
    client.send("a")
    other = connect()
    other.take(1, hand_over=True)
    fill_disk(disk)
    with pytest.raises(StoreError):
        other.session.close(None)
    other.transport.close(None)
    assert client.states() == [("visible", 1)]
    disk.undo()


def test_connection_closes_all_sessions_before_raising_store_error(
    client: Client, connect: Connect, disk: pytest.MonkeyPatch
) -> None:
    """A write failure in the first session must not leave the other sessions open or the store locked."""
    client.send("a", "b")
    other = connect()
    second = other.transport.open_session(transacted=False, deadline=None)
    other.take(1, hand_over=True)
    other.session = second  # type: ignore[assignment]  # the session is an EmbeddedSession
    other.take(1, hand_over=True)
    fill_disk(disk)
    with pytest.raises(StoreError):
        other.transport.close(None)
    assert client.states() == [("visible", 1)] * 2
    other.transport.close(None)
    disk.undo()


def test_send_can_be_retried_after_disk_recovers(client: Client, disk: pytest.MonkeyPatch) -> None:
    client.send("a")
    fill_disk(disk)
    for _ in range(3):
        with pytest.raises(SendError, match="no space"):
            client.send("b")
    assert client.stats().messages_received == 1
    assert client.counts() == (1, 0)
    disk.undo()
    client.send("b")
    wait_until(lambda: client.bodies() == ["a", "b"])


def test_unexpected_error_fails_batch_but_store_keeps_running(client: Client, disk: pytest.MonkeyPatch) -> None:
    """An unexpected error, such as a warning under `-W error`, must not stop the store's thread and leave senders waiting."""

    def statements(changes: Changes) -> list[Statement]:
        raise DeprecationWarning("as with -W error")

    client.send("a")
    disk.setattr(Changes, "statements", statements)
    with pytest.raises(SendError, match="as with -W error"):
        client.send("b")
    disk.undo()
    client.send("b")
    wait_until(lambda: client.bodies() == ["a", "b"])
