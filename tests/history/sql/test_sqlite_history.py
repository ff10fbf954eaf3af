"""Tests behaviour specific to the SQLite history: invalid files, reboots, concurrent processes, forks and purging."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from jmsclient.errors import HistoryUnavailableError, StoreError, StoreFormatError
from jmsclient.history import Claim, Join, State, open_history
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.history.sql.sqlite.file import KIND
from jmsclient.history.sql.store import SqlHistory
from jmsclient.system.boot_clock import BootClock
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

TRIGGER = "orders"


class ManualBootClock(BootClock):
    """A boot clock that the test advances manually."""

    def __init__(self, boot_id: str = "first", *, uptime: float = 100.0, wall: float = 1_700_000_000.0) -> None:
        self.boot_id = boot_id
        self.uptime = uptime
        self.time = wall

    def now(self) -> float:
        return self.uptime

    def wall(self) -> float:
        return self.time

    def advance(self, seconds: float) -> None:
        self.uptime += seconds
        self.time += seconds


def snapshot(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}


# -- bad input --------------------------------------------------------------------------------------------------------------


def make_foreign(path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE theirs (x)")


def make_newer(path: Path) -> None:
    SqliteHistory(path).close()
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 99")


@pytest.mark.parametrize(
    ("prepare", "error", "message"),
    [
        (lambda path: path.write_text("something else entirely"), StoreFormatError, "not an SQLite file"),
        (lambda path: path.write_bytes(b"SQLite format 3\x00"), StoreFormatError, "not an SQLite file"),
        (make_foreign, StoreFormatError, "another program"),
        (make_newer, StoreFormatError, "format 99"),
        (lambda path: path.mkdir(), StoreError, "not a regular file"),
        (lambda path: path.write_bytes(b"") or path.chmod(0o444), StoreError, "read-only"),
        (lambda path: path.parent.chmod(0o555), StoreError, "read-only"),
    ],
    ids=["text", "cut", "foreign", "newer", "folder", "read_only", "read_only_folder"],
)
def test_unusable_file_is_reported_and_left_unchanged(tmp_path: Path, prepare: object, error: type, message: str) -> None:
    folder = tmp_path / "folder"
    folder.mkdir()
    path = folder / "history.db"
    prepare(path)  # type: ignore[operator]
    before = snapshot(folder)
    with pytest.raises(error, match=message) as raised:
        open_history(f"sqlite:{path}")
    folder.chmod(0o755)
    assert snapshot(folder) == before
    assert str(path) in str(raised.value)
    assert "\n" not in str(raised.value)


def test_missing_folder_is_reported_and_not_created(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="does not exist; create it first"):
        open_history(f"sqlite:{tmp_path / 'none' / 'history.db'}")
    assert list(tmp_path.iterdir()) == []


def test_empty_file_opens_as_new_history(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    path.touch()
    with open_history(f"sqlite:{path}") as history:
        assert history.claim(TRIGGER, "1").claimed


# -- durability -------------------------------------------------------------------------------------------------------------


def test_file_uses_wal_and_full_synchronous_mode(tmp_path: Path) -> None:
    with SqliteHistory(tmp_path / "history.db") as history:
        assert history._file._connection.execute("PRAGMA journal_mode").fetchone() == ("wal",)
        assert history._file._connection.execute("PRAGMA synchronous").fetchone() == (2,)  # FULL


@pytest.mark.rule("TR-34")
def test_entries_and_parked_messages_survive_reopening(tmp_path: Path) -> None:
    with SqliteHistory(tmp_path / "history.db") as history:
        history.claim(TRIGGER, "1", token="a")
        history.park(TRIGGER, "2", token="a", envelope=b"\x00whole", reason="r", delivery_count=2)
    with SqliteHistory(tmp_path / "history.db") as history:
        assert not history.claim(TRIGGER, "1", token="b").claimed
        assert [(parked.id, parked.envelope, parked.delivery_count) for parked in history.in_doubt()] == [("2", b"\x00whole", 2)]


# -- time (TR-43) -----------------------------------------------------------------------------------------------------------


@pytest.mark.rule("TR-43")
@pytest.mark.parametrize(("downtime", "joins"), [(10, True), (4000, False)])
def test_open_join_set_keeps_its_expiry_across_a_reboot(tmp_path, downtime, joins):
    def join(history, place):
        member = {"place": place, "member": place, "token": place, "envelope": b"tea"}
        [reply] = history.exchange([Join(trigger=TRIGGER, id="1", source="activation", needed=2, expires=3600, **member)])
        return reply.done

    with SqliteHistory(tmp_path / "history.db", clock=ManualBootClock()) as history:
        assert join(history, "orders")
    with SqliteHistory(tmp_path / "history.db", clock=ManualBootClock("second", wall=1_700_000_000.0 + downtime)) as history:
        assert join(history, "payments") is joins


@pytest.mark.rule("TR-43")
def test_reboot_expires_leases_and_keeps_entries(tmp_path: Path) -> None:
    with SqliteHistory(tmp_path / "history.db", clock=ManualBootClock()) as history:
        first = history.claim(TRIGGER, "1", token="a", lease=5000.0)
        history.claim(TRIGGER, "2", token="a", lease=None)
        history.complete(TRIGGER, "3", token="a")
    later = ManualBootClock("second", uptime=1.0, wall=1_700_000_010.0)
    with SqliteHistory(tmp_path / "history.db", clock=later) as history:
        for id_ in ("1", "2"):
            entry = history.lookup(TRIGGER, id_)
            assert entry is not None
            assert (entry.state, entry.lease_left) == (State.PROCESSING, 0.0)
        assert history.lookup(TRIGGER, "3") is not None
        taken = history.claim(TRIGGER, "1", token="b", take_over=True)
        assert taken.claimed
        assert taken.fencing_token > first.fencing_token  # although the boot clock restarted
        assert history.claim(TRIGGER, "new").fencing_token > first.fencing_token


@pytest.mark.rule("TR-43")
def test_reopening_without_reboot_keeps_leases(tmp_path: Path) -> None:
    clock = ManualBootClock()
    with SqliteHistory(tmp_path / "history.db", clock=clock) as history:
        history.claim(TRIGGER, "1", lease=60.0)
    clock.advance(10)
    clock.time += 86_400  # the wall clock jumps by a day
    with SqliteHistory(tmp_path / "history.db", clock=clock) as history:
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.lease_left == pytest.approx(50.0)
        clock.advance(51)
        assert history.claim(TRIGGER, "1", take_over=True).claimed


@pytest.mark.rule("TR-43")
@pytest.mark.parametrize(
    ("downtime", "is_present"), [(3600.0, True), (90_000.0, False), (-1e9, True)], ids=["hour", "day", "reset_clock"]
)
def test_history_ttl_follows_wall_clock_across_reboots(tmp_path: Path, downtime: float, is_present: bool) -> None:
    with SqliteHistory(tmp_path / "history.db", clock=ManualBootClock()) as history:
        history.complete(TRIGGER, "1", token="a", history_ttl=86_400.0)
    with SqliteHistory(
        tmp_path / "history.db", clock=ManualBootClock("second", uptime=5.0, wall=1_700_000_000.0 + downtime)
    ) as history:
        assert (history.lookup(TRIGGER, "1") is not None) is is_present


@pytest.mark.rule("TR-44")
def test_purge_removes_only_expired_entries(tmp_path: Path) -> None:
    clock = ManualBootClock()
    with SqliteHistory(tmp_path / "history.db", clock=clock) as history:
        history.exchange([Claim(trigger=TRIGGER, id=str(number), token="a", history_ttl=10.0) for number in range(1200)])
        history.claim(TRIGGER, "long", history_ttl=1000.0)
        history.park(TRIGGER, "parked", token="a", envelope=b"x", reason="r")
        clock.advance(11)
        assert history.purge_expired() == 1200
        assert history.purge_expired() == 0
        assert history.statistics() == {"processing": 1, "in_doubt": 1}


def test_expired_rows_are_purged_automatically(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    with SqliteHistory(path) as history:
        for number in range(20):
            history.claim(TRIGGER, str(number), lease=0.05, history_ttl=0.2)
        wait_until(lambda: not count_rows(path))
    assert count_rows(path) == 0


def count_rows(path: Path) -> int:
    with closing(sqlite3.connect(path)) as connection:
        return int(connection.execute("SELECT count(*) FROM entries").fetchone()[0])


# -- Concurrent access ------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.rule("TR-49")
def test_locked_file_times_out_after_two_seconds(tmp_path: Path) -> None:
    with (
        SqliteHistory(tmp_path / "history.db") as history,
        closing(sqlite3.connect(tmp_path / "history.db", isolation_level=None)) as other,
    ):
        other.execute("BEGIN IMMEDIATE")
        start = time.monotonic()
        with pytest.raises(HistoryUnavailableError, match="locked"):
            history.claim(TRIGGER, "1")
        assert 1.5 < time.monotonic() - start < 20.0
        assert history.lookup(TRIGGER, "1") is None  # reads still work
        other.execute("ROLLBACK")
        assert history.claim(TRIGGER, "1").claimed


@pytest.mark.rule("TR-49")
def test_operation_timeout_shortens_wait_for_locked_file(tmp_path: Path) -> None:
    with (
        open_history(f"sqlite:{tmp_path / 'history.db'}", operation_timeout=0.2) as history,
        closing(sqlite3.connect(tmp_path / "history.db", isolation_level=None)) as other,
    ):
        other.execute("BEGIN IMMEDIATE")
        durations = []
        for _ in range(3):  # the fastest of three attempts counts, because the machine may be busy
            start = time.monotonic()
            with pytest.raises(HistoryUnavailableError, match="locked"):
                history.claim(TRIGGER, "1")
            durations.append(time.monotonic() - start)
        assert 0.1 < min(durations) < 1.5


@pytest.mark.slow
def test_several_processes_can_create_file_concurrently(tmp_path: Path) -> None:
    program = "import sys; from jmsclient.history import open_history; open_history(sys.argv[1]).claim('t', sys.argv[2])"
    url = f"sqlite:{tmp_path / 'history.db'}"
    started = [
        subprocess.Popen([sys.executable, "-c", program, url, str(number)], stderr=subprocess.PIPE, text=True)
        for number in range(6)
    ]
    assert [process.communicate(timeout=60)[1] for process in started] == [""] * 6
    with open_history(url) as history:
        assert history.statistics() == {"processing": 6}


def test_truncated_file_is_refused_and_kept(tmp_path: Path) -> None:
    file = tmp_path / "history.db"
    SqliteHistory(file).close()
    os.truncate(file, 4096)
    before = snapshot(tmp_path)
    KIND.check_file(file)  # passes: without a lock, the file looks as if another process were still writing it
    with pytest.raises(StoreFormatError, match="Keep the file"):
        SqliteHistory(file)
    assert snapshot(tmp_path) == before


@pytest.mark.parametrize("kind", ["sqlite", "sql"])
def test_polling_for_parked_messages_does_not_read_other_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    file, connect, instructions = tmp_path / "history.db", sqlite3.connect, []

    def counting(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.set_progress_handler(lambda: instructions.append(1), 1)
        return connection

    monkeypatch.setattr(sqlite3, "connect", counting)
    with SqliteHistory(file) if kind == "sqlite" else SqlHistory(lambda: counting(file)) as history:
        history.exchange([Claim(trigger=TRIGGER, id=str(number), token="a") for number in range(1000)])
        instructions.clear()
        assert history.decided(TRIGGER) == history.in_doubt() == []
        assert 0 < len(instructions) < 1000


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12+ warns about fork with threads
def test_forked_child_opens_its_own_connection(tmp_path: Path) -> None:
    with SqliteHistory(tmp_path / "history.db") as history:
        history.claim(TRIGGER, "parent")
        child = os.fork()
        if child == 0:
            status = 1
            try:
                refused = not history.claim(TRIGGER, "parent").claimed
                status = 0 if refused and history.claim(TRIGGER, "child").claimed else 2
            finally:
                os._exit(status)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert not history.claim(TRIGGER, "child").claimed


def in_another_process(path: Path, call: str) -> str:
    """Run the statement `call` in a new process with the file open as `history`, and return the output."""
    program = f"import sys; from jmsclient.history import open_history\nwith open_history(sys.argv[1]) as history: {call}"
    result = run_python("-c", program, f"sqlite:{path}")
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@pytest.mark.rule("TR-38")
def test_opening_file_twice_keeps_writes_visible_to_other_processes(tmp_path: Path) -> None:
    """Closing any descriptor of a file releases all of the process's POSIX locks on it, including SQLite's.

    The next process to exit would then delete the write-ahead log, and processes would stop seeing each other's writes.
    """
    path = tmp_path / "history.db"
    with SqliteHistory(path) as history:
        history.claim(TRIGGER, "before")
        SqliteHistory(path).close()
        in_another_process(path, f"history.claim({TRIGGER!r}, 'theirs')")
        assert history.lookup(TRIGGER, "theirs") is not None
        history.claim(TRIGGER, "ours")
        assert in_another_process(path, f"print(history.claim({TRIGGER!r}, 'ours').claimed)") == "False"


@pytest.mark.slow
@pytest.mark.rule("TR-38")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12+ warns about fork with threads
def test_forked_child_writes_persist_after_parent_closes_file(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    to_child, from_child = os.pipe(), os.pipe()
    history = SqliteHistory(path)
    history.claim(TRIGGER, "before")
    child = os.fork()
    if child == 0:
        status = 1
        try:
            os.close(to_child[1])
            history.claim(TRIGGER, "before the parent closed it")
            os.write(from_child[1], b".")
            os.read(to_child[0], 1)
            seen = not history.claim(TRIGGER, "theirs").claimed
            status = 0 if seen and history.claim(TRIGGER, "childs").claimed else 2
            os.write(from_child[1], b".")
            os.read(to_child[0], 1)  # blocks until the parent has finished its check or exited
        finally:
            os._exit(status)
    os.close(from_child[1])
    assert os.read(from_child[0], 1) == b"."
    history.close()
    in_another_process(path, f"history.claim({TRIGGER!r}, 'theirs')")
    os.write(to_child[1], b".")
    assert os.read(from_child[0], 1) == b"."
    try:
        assert in_another_process(path, f"print(history.claim({TRIGGER!r}, 'childs').claimed)") == "False"
    finally:
        os.close(to_child[1])
        os.close(from_child[0])
        os.close(to_child[0])
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_interrupted_group_is_rolled_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with SqliteHistory(tmp_path / "history.db") as history:
        monkeypatch.setattr(history._file, "now", lambda: (_ for _ in ()).throw(KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            history.claim(TRIGGER, "1")
        monkeypatch.undo()
        assert history.lookup(TRIGGER, "1") is None
        assert history.claim(TRIGGER, "1").claimed
