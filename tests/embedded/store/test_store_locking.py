"""Tests that only one process holds a store, and that confirmed messages survive links, renames and removed files."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from jmsclient.errors import SendError, StoreError, StoreInUseError
from jmsclient_embedded.store.database import Store
from tests.support.embedded.client import Client, Connect, query_store
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.slow

_SEND_ONE = """
import sys, jmsclient
connection = jmsclient.connect(f"embedded:?store={sys.argv[1]}")
with connection.create_session() as session:
    session.create_producer("queue:///q").send("intruder")
"""
_SEND_AND_DIE = """
import os, sys, jmsclient
connection = jmsclient.connect(f"embedded:?store={sys.argv[1]}")
producer = connection.create_session().create_producer("queue:///q")
for number in range(3):
    producer.send(str(number))
os.kill(os.getpid(), 9)
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


def run(program: str, store: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, str(store)], capture_output=True, text=True, timeout=TIMEOUT, check=False)


def bodies(file: Path) -> list[str]:
    return [content for (content,) in query_store(file, "SELECT content FROM messages ORDER BY sequence")]


def by_a_hard_link(file: Path) -> Path:
    other = file.with_name("link.db")
    os.link(file, other)
    return other


def without_its_lock(file: Path) -> Path:
    file.with_name("shop.db.lock").unlink()
    return file


@pytest.mark.parametrize("come", [by_a_hard_link, without_its_lock])
def test_second_process_is_rejected_despite_hard_link_or_missing_lock(connect: Connect, file: Path, come: object) -> None:
    client = connect(f"embedded:?store={file}")
    client.send("before")
    assert callable(come)
    done = run(_SEND_ONE, come(file))
    assert done.returncode == 1
    assert "StoreInUseError" in done.stderr
    client.send("after")
    client.transport.close(None)
    assert bodies(file) == ["before", "after"]
    assert sorted(path.name for path in file.parent.glob("shop.db*")) == ["shop.db"]


def test_attach_works_without_lock_file(connect: Connect, file: Path) -> None:
    client = connect(f"embedded:?store={file}")
    without_its_lock(file)
    done = run(_SEND_ONE.replace("{sys.argv[1]}", "{sys.argv[1]}&attach=yes"), file)
    assert done.returncode == 0, done.stderr
    assert client.states() == [("visible", 0)]


def test_second_store_in_same_process_is_rejected(file: Path) -> None:
    store = Store(file)
    try:
        with pytest.raises(StoreInUseError):
            Store(by_a_hard_link(file))
        assert run(_SEND_ONE, file.with_name("link.db")).returncode == 1  # the failed open did not release the lock
    finally:
        store.close()


def test_store_is_free_immediately_after_holder_is_killed(connect: Connect, file: Path) -> None:
    for _ in range(2):
        assert run(_SEND_AND_DIE, file).returncode == -signal.SIGKILL
    assert connect(f"embedded:?store={file}").states() == [("visible", 0)] * 6


def removed(file: Path) -> None:
    file.unlink()


def replaced(file: Path) -> None:
    file.rename(file.with_name("old.db"))
    shutil.copyfile(file.with_name("old.db"), file)


def without_its_log(file: Path) -> None:
    file.with_name("shop.db-wal").unlink()


@pytest.mark.parametrize("change", [removed, replaced, without_its_log])
def test_send_fails_after_store_file_is_removed_or_replaced(connect: Connect, file: Path, change: object) -> None:
    client = connect(f"embedded:?store={file}")
    client.send("before")
    assert callable(change)
    change(file)
    for _ in range(2):
        with pytest.raises(SendError, match="was removed or replaced while the store was open") as raised:
            client.send("lost")
        assert len(raised.value.unsent) == 1
        assert raised.value.confirmed == ()


def test_store_recovers_when_file_is_restored(connect: Connect, file: Path) -> None:
    client = connect(f"embedded:?store={file}")
    client.send("a")
    file.rename(file.with_name("elsewhere.db"))
    with pytest.raises(SendError):
        client.send("b")
    file.with_name("elsewhere.db").rename(file)
    client.send("c")
    client.transport.close(None)
    assert bodies(file) == ["a", "c"]


@pytest.mark.parametrize("renamed", [False, True])
def test_opening_by_another_name_does_not_lose_wal_writes(connect: Connect, file: Path, renamed: bool) -> None:
    """SQLite locates the write-ahead log by the name of the database file."""
    assert run(_SEND_AND_DIE, file).returncode == -signal.SIGKILL
    other = by_a_hard_link(file)
    if renamed:
        file.unlink()
    with pytest.raises(StoreError, match=r"its latest writes are in '.*shop\.db-wal': open it by that name"):
        connect(f"embedded:?store={other}")
    if renamed:
        file.with_name("shop.db-wal").rename(other.with_name("link.db-wal"))
    else:
        connect(f"embedded:?store={file}").transport.close(None)
    assert connect(f"embedded:?store={other}").states() == [("visible", 0)] * 3


def test_copied_store_ignores_wal_of_original(connect: Connect, file: Path) -> None:
    connect(f"embedded:?store={file}").transport.close(None)
    copy = file.with_name("copy.db")
    shutil.copyfile(file, copy)
    assert run(_SEND_AND_DIE, file).returncode == -signal.SIGKILL
    client = connect(f"embedded:?store={copy}")
    client.send("a")
    assert client.states() == [("visible", 0)]


def test_forked_child_exit_leaves_parent_broker_store_intact(file: Path) -> None:
    """The child inherits the SQLite connection. Closing it in the child would delete the write-ahead log that the parent uses."""
    program = """
import os, sys, jmsclient
connection = jmsclient.connect(f"embedded:?store={sys.argv[1]}")
producer = connection.create_session().create_producer("queue:///q")
producer.send("a")
if not (child := os.fork()):
    del producer, connection
    sys.exit(0)  # as a program ends: everything is collected
assert os.waitpid(child, 0)[1] == 0
producer.send("b")
os.kill(os.getpid(), 9)
"""
    assert run(program, file).returncode == -signal.SIGKILL
    assert bodies(file) == ["a", "b"]


def test_forked_child_exit_leaves_standalone_store_intact(file: Path) -> None:
    """Without a broker, no thread of the parent keeps the store alive, so the child could garbage-collect it."""
    program = """
import os, pathlib, sys
from jmsclient_embedded.store.changes import Changes
from jmsclient_embedded.store.database import Store
store = Store(pathlib.Path(sys.argv[1]))
store.write(Changes(definitions={"q": {}}))
if not (child := os.fork()):
    store.disown()
    sys.exit(0)
assert os.waitpid(child, 0)[1] == 0
store.write(Changes(definitions={"r": {}}))
os.kill(os.getpid(), 9)
"""
    done = run(program, file)
    assert done.returncode == -signal.SIGKILL, done.stderr
    assert query_store(file, "SELECT name FROM queues") == [("q",), ("r",)]


def test_attached_send_fails_after_store_file_is_removed(connect: Connect, file: Path) -> None:
    """The holder performs the send of an attached process, so the attached process gets the same error."""
    client: Client = connect(f"embedded:?store={file}")
    client.send("a")
    file.unlink()
    program = _SEND_ONE.replace("{sys.argv[1]}", "{sys.argv[1]}&attach=yes")
    done = run(program, file)
    assert done.returncode == 1
    assert "SendError" in done.stderr
    assert "was removed or replaced" in done.stderr
