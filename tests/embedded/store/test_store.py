"""Tests the broker with a store: restarts, SIGKILL, invalid store files and write failures."""

from __future__ import annotations

import os
import signal
import sqlite3
import textwrap
import threading
from pathlib import Path

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError, ConnectionLostError, SendError, StoreError, StoreFormatError, StoreInUseError
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome, Verb
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.store.database import Store
from jmsclient_embedded.store.lock import APPLICATION_ID, FORMAT
from jmsclient_embedded.transport import EmbeddedBackend
from tests.support.embedded.client import Client, Connect, content, mark_handed_over, query_store
from tests.support.embedded.invariants import check
from tests.support.fork_server import run_python
from tests.support.waiting import TIMEOUT, wait_until


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def url(file: Path) -> str:
    return f"embedded:?store={file}"


def rows(file: Path) -> list[tuple[str, int]]:
    """Return (queue, delivery count) for each message in the store file."""
    return query_store(file, "SELECT queue, count FROM messages ORDER BY sequence")


def close_store(client: Client) -> None:
    """Close the broker's last connection and assert that the broker has stopped."""
    client.transport.close(None)
    assert client.broker.ended


# -- restarts --------------------------------------------------------------------------------------------------------


def test_restart_keeps_persistent_messages_with_counts_and_order(connect: Connect, file: Path) -> None:
    client = connect()
    client.send("a", content("b", persistent=False), "c", "d", content("high", priority=9))
    receiver, sink = client.receiver(demand=3)
    arrivals = sink.wait(3)
    mark_handed_over(receiver, arrivals)
    receiver.settle(arrivals[:1], ACCEPT)  # the high-priority message
    receiver.settle(arrivals[1:2], RETRY)
    close_store(client)
    assert rows(file) == [("q", 1), ("q", 0), ("q", 0)]
    assert sorted(path.name for path in file.parent.iterdir()) == ["shop.db"]
    client = connect()
    assert client.states() == [("visible", 1), ("visible", 0), ("visible", 0)]
    assert [arrival.content.body() for arrival in client.take(3)[1]] == ["a", "c", "d"]


def test_restart_preserves_body_headers_and_properties(connect: Connect) -> None:
    client = connect()
    message = content(
        "body ü", properties={"uuid": "u", "n": 1, "yes": True}, correlation_id="c", reply_to="queue:///r", type="t", priority=7
    )
    client.send(message)
    close_store(client)
    _, (arrival,) = connect().take(1)
    again = arrival.content
    assert (again.message_id, again.kind, again.body()) == (message.message_id, message.kind, "body ü")
    assert dict(again.properties()) == {"uuid": "u", "n": 1, "yes": True}
    assert [again.header(name) for name in ("correlation_id", "reply_to", "type", "priority", "persistent")] == [
        "c", "queue:///r", "t", 7, True,
    ]  # fmt: skip
    assert arrival.persistent


@pytest.mark.rule("RA-6")
def test_send_with_mixed_persistence_keeps_order(connect: Connect) -> None:
    client = connect()
    _, sink = client.receiver(demand=10)
    client.send(content("n1", persistent=False), content("n2", persistent=False), "p3", content("n4", persistent=False))
    sink.wait(4)
    assert sink.bodies == ["n1", "n2", "p3", "n4"]


def test_non_persistent_messages_are_not_stored(connect: Connect, file: Path) -> None:
    client = connect()
    client.send(content("secret", persistent=False))
    receiver, arrivals = client.take(1, hand_over=True)
    receiver.settle(arrivals, RETRY)
    client.session.flush(None)
    assert rows(file) == []
    assert b"secret" not in b"".join(path.read_bytes() for path in file.parent.iterdir() if path.is_file())


def test_settlement_is_stored_when_flush_returns(connect: Connect, file: Path) -> None:
    client = connect()
    client.send("a", "b", "c")
    receiver, arrivals = client.take(3)
    receiver.settle(arrivals[:1], ACCEPT)
    receiver.settle(arrivals[1:2], RETRY)
    client.session.flush(None)
    assert rows(file) == [("q", 1), ("q", 0)]


def test_dead_letter_is_stored_in_error_destination(connect: Connect, file: Path) -> None:
    client = connect()
    client.send("a", "b")
    receiver, arrivals = client.take(1, hand_over=True)
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER, reason="bad"))
    client.session.flush(None)
    assert rows(file) == [("q", 0), ("DLQ", 0)]
    close_store(client)
    client = connect()
    dead = client.take(1, "DLQ")[1][0].content
    assert dead.properties()["JMS_jmsclient_reason"] == "bad"
    assert dead.body() == "a"


def test_queue_settings_survive_restart(connect: Connect) -> None:
    client = connect()
    client.admin.create_queue("q", redelivery_limit=0, error_destination="errors")
    close_store(client)
    client = connect()
    client.send("a")
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, RETRY)
    client.session.flush(None)
    assert client.states("errors") == [("visible", 0)]


def test_restart_keeps_delivery_time_and_expiry_but_not_redelivery_delay(connect: Connect) -> None:
    client = connect()
    client.send(content("unborn", delivery_time=4e9), content("delayed"), content("expired", expiration=1.0))
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, Outcome(verb=Verb.RETRY, delay=1000.0))
    close_store(client)
    client = connect()
    receiver, sink = client.receiver(demand=5)
    receiver.drain(None)
    assert sink.bodies == ["delayed"]
    assert client.states() == [("delayed", 0), ("receive", 1)]


def test_last_connection_closes_shared_store(connect: Connect, file: Path) -> None:
    first, second = connect(), connect()
    assert first.broker is second.broker
    first.transport.close(None)
    second.send("a")
    assert Path(f"{file}.lock").read_text().strip() == str(os.getpid())
    close_store(second)
    assert not Path(f"{file}.lock").exists()


def test_broker_name_is_bound_to_its_store(connect: Connect, file: Path, tmp_path: Path) -> None:
    client = connect(f"embedded:shop?store={file}")
    assert connect("embedded:shop").broker is client.broker
    with pytest.raises(ConfigurationError, match="other parameters"):
        connect(f"embedded:shop?store={tmp_path / 'other.db'}")
    with pytest.raises(StoreInUseError):
        connect(f"embedded:another?store={file}")


# -- kill -9 ---------------------------------------------------------------------------------------------------------------

_PROGRAM = """
import os, sys, threading
from jmsclient.transport.contract import *
from jmsclient.transport.registry import parse_url
from jmsclient.destination import Queue
from jmsclient.message import MessageKind, PlainContent
from jmsclient_embedded.transport import EmbeddedBackend

class Sink:
    def __init__(self):
        self.received, self.full = [], threading.Event()
    def delivered(self, batch):
        self.received += batch
        if len(self.received) >= 4: self.full.set()
    def closed(self, error): pass
    def lost(self, error): pass

sink = Sink()
transport = EmbeddedBackend().connect(parse_url(sys.argv[1]), sink, deadline=None)
session = transport.open_session(transacted=False, deadline=None)
sender = session.open_sender(Queue("q"), None)
def send(*bodies):
    messages = [PlainContent(kind=MessageKind.TEXT, body=body, message_id=body) for body in bodies]
    sender.send(messages, room_deadline=None, confirm_timeout=None)
receiver = session.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)
def hand_over(*arrivals):
    receiver.handing_over(arrivals)
    for arrival in arrivals: arrival.handed_over = True
"""


_TAKE_FOUR_SEE_ONE = "\nreceiver.request(4)\nsink.full.wait(10)\nhand_over(sink.received[0])"


def run_and_kill(url: str, program: str) -> None:
    """Run the prologue and `program` in a subprocess that then kills itself with SIGKILL."""
    text = _PROGRAM + textwrap.dedent(program) + "\nos.kill(os.getpid(), 9)\n"
    done = run_python("-c", text, url)
    assert done.returncode == -signal.SIGKILL, done.stderr


@pytest.mark.rule("IF-11")
def test_only_handed_over_messages_have_a_higher_delivery_count_after_sigkill(connect: Connect, url: str) -> None:
    run_and_kill(
        url,
        """
        send("seen", "windowed", "accepted", "released", "waiting")
        receiver.request(4)
        sink.full.wait(10)
        hand_over(sink.received[0], sink.received[2], sink.received[3])
        receiver.settle([sink.received[2]], ACCEPT)
        receiver.settle([sink.received[3]], RELEASE)
        session.flush(None)
        """,
    )
    client = connect()
    assert client.states() == [("visible", 1), ("visible", 0), ("visible", 0), ("visible", 0)]
    arrivals = client.take(4)[1]
    assert [(arrival.content.body(), arrival.delivery_count) for arrival in arrivals] == [
        ("seen", 2), ("windowed", 1), ("released", 1), ("waiting", 1),
    ]  # fmt: skip


@pytest.mark.rule("IF-11")
def test_hand_over_is_counted_before_any_database_write(connect: Connect, url: str) -> None:
    for deliveries in (1, 2, 3):
        run_and_kill(
            url,
            ('send("a", "b", "c", "d")' if deliveries == 1 else "")
            + "\nreceiver.request(4)\nsink.full.wait(10)\nhand_over(sink.received[0])",
        )
        client = connect()
        assert client.states() == [("visible", deliveries)] + [("visible", 0)] * 3
        close_store(client)


def test_confirmed_send_survives_sigkill(connect: Connect, url: str) -> None:
    run_and_kill(url, "for number in range(20): send(str(number))")
    assert connect().states() == [("visible", 0)] * 20


@pytest.mark.rule("IF-13")
@pytest.mark.slow
def test_hand_over_before_sigkill_counts_towards_redelivery_limit(connect: Connect, url: str, file: Path) -> None:
    limit = 'transport.administration().create_queue("q", redelivery_limit=0)'
    run_and_kill(url, f'{limit}\nsend("a", "b", "c", "d"){_TAKE_FOUR_SEE_ONE}')
    client = connect()
    assert client.states() == [("visible", 0)] * 3
    dead = client.take(1, "DLQ")[1][0]
    assert dead.content.body() == "a"
    assert dead.content.properties()["JMS_jmsclient_deliveries"] == 1
    client.session.flush(None)
    assert rows(file) == [("q", 0)] * 3 + [("DLQ", 0)]


@pytest.mark.slow
@pytest.mark.rule("IF-11")
def test_release_cancels_journaled_hand_over(connect: Connect, url: str) -> None:
    run_and_kill(
        url,
        """
        send("a", "b", "c", "d")
        receiver.request(4)
        sink.full.wait(10)
        hand_over(*sink.received)
        receiver.settle(sink.received[:2], RELEASE)
        session.flush(None)
        """,
    )
    assert connect().states() == [("visible", 0), ("visible", 0), ("visible", 1), ("visible", 1)]


# -- bad input -------------------------------------------------------------------------------------------------------------


def assert_rejected(url: str, error: type[StoreError], named: str, folder: Path) -> None:
    before = {path: path.read_bytes() for path in folder.iterdir() if path.is_file()}
    with pytest.raises(error, match=named) as raised:
        EmbeddedBackend().connect(parse_url(url), _UnusedListener(), deadline=None)
    assert "\n" not in str(raised.value)
    assert {path: path.read_bytes() for path in folder.iterdir() if path.is_file()} == before


class _UnusedListener:
    def lost(self, error: Exception) -> None:
        raise AssertionError("nothing was connected")


def test_non_sqlite_file_is_rejected_and_unchanged(url: str, file: Path) -> None:
    file.write_text("my diary, not to be overwritten " * 10)
    assert_rejected(url, StoreFormatError, "shop.db' is not an SQLite file", file.parent)


def test_foreign_database_is_rejected_and_unchanged(url: str, file: Path) -> None:
    connection = sqlite3.connect(file)
    connection.executescript("CREATE TABLE accounts (name TEXT); PRAGMA user_version = 7;")
    connection.close()
    assert_rejected(url, StoreFormatError, "SQLite file of another program", file.parent)


def test_newer_store_format_is_rejected_and_unchanged(url: str, file: Path) -> None:
    connection = sqlite3.connect(file)
    connection.executescript(
        f"CREATE TABLE messages (x); PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT + 1}"
    )
    connection.close()
    assert_rejected(
        url,
        StoreFormatError,
        f"has format {FORMAT + 1}, but this version of jmsclient supports formats up to {FORMAT}",
        file.parent,
    )


def test_read_only_file_is_rejected(connect: Connect, url: str, file: Path) -> None:
    client = connect()
    client.send("a")
    close_store(client)
    file.chmod(0o444)
    assert_rejected(url, StoreError, "shop.db' is read-only", file.parent)
    file.chmod(0o644)
    assert connect().states() == [("visible", 0)]


def test_read_only_directory_is_rejected(url: str, file: Path) -> None:
    file.parent.chmod(0o555)
    try:
        assert_rejected(url, StoreError, "is read-only", file.parent)
    finally:
        file.parent.chmod(0o755)


def test_missing_directory_is_rejected(tmp_path: Path) -> None:
    assert_rejected(f"embedded:?store={tmp_path / 'no' / 'shop.db'}", StoreError, "directory .*no' does not exist", tmp_path)


def test_directory_as_store_path_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "shop.db").mkdir()
    assert_rejected(f"embedded:?store={tmp_path / 'shop.db'}", StoreError, "not a regular file", tmp_path)


def test_empty_file_is_initialized_as_store(connect: Connect, file: Path) -> None:
    file.touch()
    client = connect()
    client.send("a")
    assert client.states() == [("visible", 0)]


@pytest.mark.parametrize(
    "damage",
    [
        "content = x'00', id = NULL",
        "content = 'JM', id = NULL",
        "content = 5",
        "priority = NULL",
        "id = CAST(x'ff' AS TEXT)",
        "queue = CAST(x'ff' AS TEXT)",
    ],
)
def test_corrupt_row_is_named_in_error(connect: Connect, url: str, file: Path, damage: str) -> None:
    client = connect()
    client.send("a")
    close_store(client)
    with sqlite3.connect(file) as connection:
        connection.execute(f"UPDATE messages SET {damage}")
    connection.close()
    with pytest.raises(StoreFormatError, match=r"message (1|\?) cannot be read"):
        connect()
    assert not Path(f"{file}.lock").exists()


def test_second_process_is_rejected_with_holder_pid(connect: Connect, url: str) -> None:
    client = connect()
    client.send("a")
    program = (
        "import sys; from jmsclient.transport.registry import parse_url; "
        "from jmsclient_embedded.transport import EmbeddedBackend; "
        "EmbeddedBackend().connect(parse_url(sys.argv[1]), None, deadline=None)"
    )
    done = run_python("-c", program, url)
    assert done.returncode == 1
    assert f"StoreInUseError: store {str(client.broker.store and client.broker.store.path)!r}" in done.stderr
    assert f"in use by process {os.getpid()}; stop that process" in done.stderr
    assert client.states() == [("visible", 0)]


# -- write failures and concurrency ----------------------------------------------------------------------------------


def limit_disk(store: Store | None, pages: int = 0) -> None:
    """Simulate a full disk by limiting the database to `pages` more pages than it uses now."""
    assert store is not None
    used = store._connection.execute("PRAGMA page_count").fetchone()[0]
    store._connection.execute(f"PRAGMA max_page_count = {used + pages}")


@pytest.mark.slow
def test_full_disk_fails_send_and_keeps_store_consistent(connect: Connect, file: Path) -> None:
    client = connect()
    client.send("before")
    limit_disk(client.broker.store)
    with pytest.raises(SendError, match="full") as raised:
        client.send(content("x" * 100_000, message_id="ID:big"))
    assert raised.value.unsent == ("ID:big",)
    assert isinstance(raised.value.__cause__, StoreError)
    assert client.states() == [("visible", 0)]
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, RETRY)
    client.session.flush(None)
    limit_disk(client.broker.store, 1000)
    client.send("after")
    assert client.states() == [("visible", 1), ("visible", 0)]
    close_store(client)
    assert rows(file) == [("q", 1), ("q", 0)]


def test_failed_settlement_writes_are_retried_later(connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect()
    client.send("a", "b", "c")
    receiver, arrivals = client.take(3, hand_over=True)
    store = client.broker.store
    assert store is not None
    with monkeypatch.context() as patch:

        def full(changes: object) -> None:
            raise StoreError("disk full")

        patch.setattr(store, "write", full)
        receiver.settle(arrivals[:1], ACCEPT)
        receiver.settle(arrivals[1:2], Outcome(verb=Verb.DEAD_LETTER))
        with pytest.raises(StoreError, match="disk full"):
            client.session.flush(None)
        with pytest.raises(SendError, match="disk full"):
            client.send("fails")
        assert client.states("DLQ") == [("send", 0)]
    client.send("d")  # this write includes the settlements that failed earlier
    assert client.states("DLQ") == [("visible", 0)]
    assert rows(file) == [("q", 0), ("DLQ", 0), ("q", 0)]


def test_concurrent_sends_share_group_commit(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect()
    store = client.broker.store
    assert store is not None
    write, batches = store.write, []
    first, proceed = threading.Event(), threading.Event()

    def slow(changes: object) -> None:
        batches.append(changes)
        first.set()
        assert proceed.wait(TIMEOUT)
        write(changes)  # type: ignore[arg-type]

    monkeypatch.setattr(store, "write", slow)

    def send(number: int) -> None:
        sender = client.session.open_sender(Queue("q"), None)
        sender.send([content(str(number))], room_deadline=None, confirm_timeout=TIMEOUT)

    threads = [threading.Thread(target=send, args=(number,)) for number in range(8)]
    threads[0].start()
    assert first.wait(TIMEOUT)
    for thread in threads[1:]:
        thread.start()
    wait_until(lambda: len(client.admin.messages("q")) >= 8)
    proceed.set()
    for thread in threads:
        thread.join(TIMEOUT)
    assert len(batches) == 2
    assert client.states() == [("visible", 0)] * 8


def test_confirm_timeout_leaves_send_in_doubt(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect()
    store = client.broker.store
    assert store is not None
    write, proceed = store.write, threading.Event()

    def slow(changes: object) -> None:
        assert proceed.wait(TIMEOUT)
        write(changes)  # type: ignore[arg-type]

    monkeypatch.setattr(store, "write", slow)
    sender = client.session.open_sender(Queue("q"), None)
    with pytest.raises(SendError) as raised:
        sender.send([content("a", message_id="ID:slow")], room_deadline=None, confirm_timeout=0.02)
    assert raised.value.in_doubt == ("ID:slow",)
    proceed.set()
    client.session.flush(None)
    assert client.states() == [("visible", 0)]


@pytest.mark.rule("RA-14")
def test_release_does_not_write_to_store(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect()
    client.send("a", "b")
    store = client.broker.store
    assert store is not None

    def forbidden(changes: object) -> None:
        raise AssertionError(f"written: {changes}")

    monkeypatch.setattr(store, "write", forbidden)
    for _ in range(3):
        receiver, arrivals = client.take(2)
        receiver.settle(arrivals, RELEASE)
        client.session.flush(None)
    check(client.broker)


@pytest.mark.rule("IF-40")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12+ warns about fork with threads
def test_fork_disables_store_in_child_but_not_parent(connect: Connect, url: str, file: Path) -> None:
    client = connect()
    client.send("a")
    receiver, arrivals = client.take(1)
    child = os.fork()
    if child == 0:  # the child must not return into pytest
        code = 1
        try:
            receiver.close(None)
            client.session.close(None)
            try:
                client.transport.open_session(transacted=False, deadline=None)
            except ConnectionLostError as error:
                code = 0 if "fork" in str(error) else 2
            client.transport.close(None)
            try:
                EmbeddedBackend().connect(parse_url(url), _UnusedListener(), deadline=None)
                code = 3
            except StoreInUseError:
                pass
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    receiver.settle(arrivals, ACCEPT)
    client.send("b")
    close_store(client)
    assert rows(file) == [("q", 0)]
    assert not Path(f"{file}.lock").exists()
