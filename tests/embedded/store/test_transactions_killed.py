"""Tests that a stored commit is atomic when the process is killed or the disk is full (IF-28, T5, T6, T12)."""

from __future__ import annotations

import signal
import sys
import textwrap
from pathlib import Path

import pytest

from jmsclient import AcknowledgeMode
from jmsclient import connect as connect_public
from jmsclient.errors import TransactionRolledBackError
from tests.support.embedded.client import Client, Connect
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

PROGRAM = """
    import os, signal, sys
    sys.path[:0] = {path!r}
    from jmsclient import AcknowledgeMode, connect
    point = {point!r}

    def die():
        os.kill(os.getpid(), signal.SIGKILL)

    def reached(name):
        if name == point:
            die()

    connection = connect("embedded:?store={file}")
    plain = connection.create_session()
    plain.create_producer("in").send_many(["1", "2", "3", "4"])
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    consumer = session.create_consumer("in", prefetch=2)
    got = [consumer.receive(5).text for _ in range(2)]
    assert got == ["1", "2"], got
    reached("after the receives")
    producer = session.create_producer("out")
    producer.send("a")
    reached("between two sends")
    producer.send("b")
    session.create_producer("out2").send("c")
    reached("before the end")
    statements = 0

    def count(statement):
        global statements
        statements += 1
        if point == statements:
            die()

    connection._core.transport.broker.store._connection.set_trace_callback(count)
    session.{end}()
    print("ended", flush=True)
    reached("after the end")
    connection.close()
    print("closed", statements, flush=True)
"""


def run(file: Path, point: str | int, end: str) -> tuple[bool, int]:
    """Run the program, and return whether the commit or rollback was confirmed and the exit code."""
    program = textwrap.dedent(PROGRAM).format(path=sys.path, point=point, file=file, end=end)
    done = run_python("-c", program)
    assert done.returncode in (0, -signal.SIGKILL), done.stderr
    return "ended" in done.stdout, done.returncode


def bodies(client: Client, queue: str) -> list[object]:
    return client.bodies(queue) if queue in [destination.name for destination in client.admin.destinations()] else []


NOTHING = (["1", "2", "3", "4"], [], [])
ALL = (["3", "4"], ["a", "b"], ["c"])


@pytest.mark.rule("IF-28")
@pytest.mark.parametrize("point", ["after the receives", "between two sends", "before the end", *range(1, 9), "after the end"])
@pytest.mark.slow
def test_commit_is_atomic_when_process_is_killed(connect: Connect, tmp_path: Path, point: str | int) -> None:
    file = tmp_path / "shop.db"
    confirmed, _ = run(file, point, "commit")
    client = connect(f"embedded:?store={file}")
    actual = (bodies(client, "in"), bodies(client, "out"), bodies(client, "out2"))
    assert actual in (NOTHING, ALL)
    if confirmed:
        assert actual == ALL
    if isinstance(point, str):
        assert (actual == ALL) is (point == "after the end")
    counts = [count for _, count in client.states("in")]
    assert counts == ([0, 0] if actual == ALL else [1, 1, 0, 0])  # prefetched messages are not counted (IF-11)


@pytest.mark.rule("IF-28")
@pytest.mark.parametrize("point", ["before the end", *range(1, 5), "after the end"])
@pytest.mark.slow_except(2)
def test_kill_during_rollback_loses_no_messages(connect: Connect, tmp_path: Path, point: str | int) -> None:
    file = tmp_path / "shop.db"
    run(file, point, "rollback")
    client = connect(f"embedded:?store={file}")
    assert (bodies(client, "in"), bodies(client, "out"), bodies(client, "out2")) == NOTHING
    assert [count for _, count in client.states("in")] == [1, 1, 0, 0]


def test_numbered_kill_points_fall_inside_commit(tmp_path: Path) -> None:
    """The numbered kill points are SQL statements of the commit's store transaction. The highest numbers lie after the commit."""
    results = [run(tmp_path / f"{point}.db", point, "commit") for point in (1, 4, 100)]
    assert results == [(False, -signal.SIGKILL), (False, -signal.SIGKILL), (True, 0)]


@pytest.mark.rule("IF-28")
def test_full_disk_rolls_back_session_commit(connect: Connect, tmp_path: Path) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.send("in1", "in2", queue="in")
    store = client.broker.store
    assert store is not None
    pages = store._connection.execute("PRAGMA page_count").fetchone()[0]
    with connect_public(url) as connection, connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("in", prefetch=1)
        first = consumer.receive(5)
        assert first is not None
        session.create_producer("out").send("x" * 100_000)
        store._connection.execute(f"PRAGMA max_page_count = {pages + 1}")
        with pytest.raises(TransactionRolledBackError, match="full"):
            session.commit()
        store._connection.execute("PRAGMA max_page_count = 1073741823")
        assert client.counts("out") == (0, 0)
        again = [consumer.receive(5) for _ in range(2)]
        assert [(message.text, message.delivery_count) for message in again if message is not None] == [("in1", 2), ("in2", 1)]
        session.create_producer("out").send("x" * 100_000)
        session.commit()
    wait_until(lambda: client.counts("in") == (0, 0))
    assert client.counts("out") == (1, 0)
    client.transport.close(None)
    again_client = connect(url)
    assert len(again_client.bodies("out")) == 1
    assert bodies(again_client, "in") == []
