"""Tests the journal: its line format, non-blocking writes, file rotation and a full disk."""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Retry, TransientError, Worker
from jmsclient.errors import ConfigurationError, StoreError
from jmsclient.events import Event, emit, subscribe
from jmsclient.exporters import journal as journal_module
from jmsclient.exporters.journal import Journal, SharedJournal
from jmsclient.exporters.journal_check import INCOMPLETE, JournalCheck
from jmsclient.options import WorkerOptions
from jmsclient.testing import ScriptedBackend
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

QUEUE = "queue:///orders"


def read_lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines() if line.strip()]


def event_names(path: Path) -> list[str]:
    return [line["event"] for line in read_lines(path)]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "journal.jsonl"


@pytest.fixture
def journal(path: Path) -> Iterator[Journal]:
    journal = Journal(path)
    journal.start()
    yield journal
    journal.stop()


def test_control_characters_are_escaped_and_long_values_truncated(tmp_path: Path) -> None:
    path = tmp_path / "journal.jsonl"
    journal = Journal(path)
    journal.start()
    emit("trigger", "new", "", message_id="\x9b2J\x7f\u202eü" + "x" * 1_000_000)
    journal.stop()
    (line,) = [line for line in path.read_text(encoding="utf-8").split("\n") if '"new"' in line]
    assert line.isprintable()
    assert len(line) < 3000
    assert json.loads(line)["message_id"].startswith("\x9b2J\x7f\u202eü")


def test_each_event_is_written_as_one_json_line(journal: Journal, path: Path) -> None:
    emit("trigger", "new", "is New", level=logging.DEBUG, trigger=QUEUE, id="1", attempt=1, answer=None, state=logging)
    emit("trigger", "lease_lost", "was lost", level=logging.ERROR, trigger=QUEUE, id="\ud800é")
    journal.stop()
    opened, new, lost, closed = read_lines(path)
    assert (opened["event"], closed["event"]) == ("journal_opened", "journal_closed")
    assert {name: new[name] for name in ("event", "area", "trigger", "id", "attempt")} == {
        "event": "new",
        "area": "trigger",
        "trigger": QUEUE,
        "id": "1",
        "attempt": 1,
    }
    assert "answer" not in new
    assert "text" not in new
    assert "logging" in new["state"]
    assert lost["text"] == "was lost"
    assert len({line["run"] for line in (opened, new, lost, closed)}) == 1
    assert opened["time"] <= new["time"] <= lost["time"] <= closed["time"] <= time.time()


def test_stop_is_idempotent_and_later_events_are_ignored(journal: Journal, path: Path) -> None:
    journal.stop()
    journal.stop()
    emit("trigger", "new", "later")
    assert "new" not in event_names(path)
    assert not [thread for thread in threading.enumerate() if thread.name == "jmsclient-journal"]


def test_events_are_written_before_journal_stops(journal: Journal, path: Path) -> None:
    emit("trigger", "new", "", trigger=QUEUE)
    wait_until(lambda: "new" in event_names(path))


def test_emit_drops_events_instead_of_blocking_on_slow_writes(
    journal: Journal, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writing, resume = threading.Event(), threading.Event()
    write = journal._write

    def blocking_write(batch: list[bytes]) -> None:
        writing.set()
        resume.wait(60)
        write(batch)

    monkeypatch.setattr(journal, "_write", blocking_write)
    monkeypatch.setattr(journal_module, "MAX_PENDING_EVENTS", 50)
    emit("trigger", "first", "")
    assert writing.wait(30)
    for number in range(200):
        emit("trigger", "more", "", number=number)
    assert journal.dropped == 150
    resume.set()
    journal.stop()
    assert event_names(path).count("more") == 50
    (dropped,) = [line for line in read_lines(path) if line["event"] == "journal_dropped"]
    assert dropped["count"] == 150


def test_rotated_file_is_reopened(journal: Journal, path: Path) -> None:
    emit("trigger", "before", "")
    wait_until(lambda: "before" in event_names(path))
    path.rename(path.with_suffix(".1"))
    emit("trigger", "after", "")
    wait_until(lambda: path.exists() and "after" in event_names(path))
    path.unlink()
    emit("trigger", "once more", "")
    wait_until(lambda: path.exists() and "once more" in event_names(path))
    journal.stop()
    assert event_names(path.with_suffix(".1")) == ["journal_opened", "before"]
    assert event_names(path) == ["once more", "journal_closed"]


def test_several_journals_may_share_a_file(path: Path) -> None:
    journals = [Journal(path) for _ in range(3)]
    for journal in journals:
        journal.start()
    for number in range(500):
        emit("trigger", "new", "", number=number)
    for journal in journals:
        journal.stop()
    for journal in journals:
        assert [line["number"] for line in read_lines(path) if line["event"] == "new" and line["run"] == journal.run] == list(
            range(500)
        )


def test_shared_journal_writes_each_event_once(path: Path) -> None:
    """Every journal receives all events of the process. If both wrote them, each message would appear to have run twice."""
    first, second = SharedJournal(path), SharedJournal(path.parent / "." / path.name)
    first.start()
    second.start()
    emit("trigger", "both", "")
    first.stop()
    first.stop()
    emit("trigger", "second", "")
    second.stop()
    emit("trigger", "nobody", "")
    assert event_names(path) == ["journal_opened", "both", "second", "journal_closed"]
    first.start()
    emit("trigger", "again", "")
    first.stop()
    assert event_names(path)[4:] == ["journal_opened", "again", "journal_closed"]


def test_two_workers_in_one_process_can_share_journal(path: Path) -> None:
    with ScriptedBackend() as backend:
        workers = [Worker(backend.url, name=name, history="memory:", options=WorkerOptions(journal=path)) for name in ("a", "b")]
        for number, worker in enumerate(workers):
            worker.trigger(f"{QUEUE}{number}", in_doubt="acknowledge")(lambda: None)
            worker.start()
        for number in range(2):
            backend.deliver(f"{QUEUE}{number}", ["x"] * 5)
        wait_until(lambda: len(backend.settlements) == 10)
        for worker in workers:
            worker.stop()
    check = JournalCheck()
    check.read(path.read_text().splitlines())
    report = check.report()
    assert (report.findings, report.ids, report.runs) == ([], 10, 1)


def test_full_disk_is_reported_once_and_dropped_lines_counted(
    journal: Journal, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    write, has_space = os.write, threading.Event()

    def failing_write(file: int, data: bytes) -> int:
        if b"torn" in data:
            return write(file, data[:20])
        # The disk also refuses the line of `journal_failed`. Writing that line would end the outage, and a second one would begin.
        if journal.run.encode() in data and not has_space.is_set():
            raise OSError(28, "No space left on device")
        return write(file, data)

    wait_until(lambda: path.read_bytes().endswith(b"}\n"))
    monkeypatch.setattr(journal_module.os, "write", failing_write)
    for dropped in (2, 3):  # including `journal_failed`
        emit("trigger", "refused", "")
        wait_until(lambda dropped=dropped: journal.dropped >= dropped)
    has_space.set()
    emit("trigger", "torn", "")
    wait_until(lambda: not path.read_bytes().endswith(b"}\n"))
    emit("trigger", "fine", "")
    journal.stop()
    unsubscribe()
    assert [event.name for event in events].count("journal_failed") == 1
    check = JournalCheck()
    check.read(path.read_text().splitlines())
    assert check.report().unreadable == 1
    assert '"fine"' in path.read_text()


@pytest.mark.parametrize("how", ["refused", "cut short"])
def test_dropped_line_count_is_written_when_disk_has_space(
    journal: Journal, path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    """The journal retries its `journal_dropped` line until the write succeeds, so an incomplete journal never looks clean."""
    write, full = os.write, threading.Event()

    def failing_write(file: int, data: bytes) -> int:
        if not full.is_set():
            return write(file, data)
        if how == "refused":
            raise OSError(28, "No space left on device")
        return write(file, data[:5])

    wait_until(lambda: path.read_bytes().endswith(b"}\n"))
    monkeypatch.setattr(journal_module.os, "write", failing_write)
    full.set()
    for number in range(1, 4):
        emit("trigger", "lost", "", number=number)
        # The single `journal_failed` event is dropped too.
        wait_until(lambda number=number: journal.dropped == number + (how == "refused"))
    full.clear()
    emit("trigger", "kept", "")
    journal.stop()
    check = JournalCheck()
    check.read(path.read_text().splitlines())
    report = check.report()
    assert sum(int(finding.text.split(" ")[0]) for finding in report.findings if finding.kind == INCOMPLETE) == journal.dropped
    assert not report.clean
    assert '"lost"' not in path.read_text()
    assert '"kept"' in path.read_text()


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_events_of_forked_child_are_not_written(journal: Journal, path: Path) -> None:
    program = (
        "import os, sys\n"
        "from jmsclient.events import emit\n"
        "from jmsclient.exporters.journal import Journal\n"
        "journal = Journal(sys.argv[1])\n"
        "journal.start()\n"
        "import warnings; warnings.filterwarnings('ignore', 'This process', DeprecationWarning)\n"  # about a fork beside threads
        "child = os.fork()\n"
        "emit('trigger', 'child' if child == 0 else 'parent', '')\n"
        "os._exit(0) if child == 0 else os.waitpid(child, 0)\n"
        "journal.stop()\n"
    )
    other = path.with_name("other.jsonl")
    result = run_python("-c", program, str(other))
    assert result.returncode == 0, result.stderr
    assert event_names(other) == ["journal_opened", "parent", "journal_closed"]


def test_unwritable_path_fails_at_start(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="cannot be written: No such file or directory"):
        Journal(tmp_path / "no" / "journal.jsonl").start()


@pytest.mark.parametrize("wrong", ["", 5, b"x"])
def test_journal_option_rejects_invalid_paths(wrong: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"journal=.*: expected the path of a file, or None"):
        WorkerOptions(journal=wrong)


# -- A worker's journal ------------------------------------------------------------------------------------------


def test_worker_journals_lifecycle_of_each_message(path: Path) -> None:
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history="memory:", options=WorkerOptions(journal=path))

        @worker.trigger(QUEUE, retry=Retry(1, first=0), error_destination="queue:///errors")
        def book(body: str, delivery: Delivery) -> None:
            if body == "transient" and delivery.attempt == 1:
                raise TransientError("once")
            if body == "fatal":
                raise ValueError(body)

        with worker:
            for body in ("fine", "transient", "fatal"):
                (id_,) = backend.deliver(QUEUE, body)
                wait_until(lambda id_=id_: (id_, "acknowledged") in message_events(path))
            backend.deliver(QUEUE, content_with_id(message_events(path)[0][0]), delivery_count=2)
            wait_until(lambda: [name for _, name in message_events(path)].count("acknowledged") == 4)
    entries = message_events(path)
    ids = list(dict.fromkeys(id_ for id_, _ in entries))
    assert [[name for id_, name in entries if id_ == wanted] for wanted in ids] == [
        ["claimed", "new", "completed", "acknowledged", "duplicate", "acknowledged"],
        ["claimed", "new", "retrying", "released", "retry_succeeded", "completed", "acknowledged"],
        ["claimed", "new", "handler_failed", "released", "dead_lettered", "completed", "acknowledged"],
    ]
    assert event_names(path)[0] == "journal_opened"
    assert event_names(path)[-1] == "journal_closed"
    assert {"started", "stopped"} <= set(event_names(path))
    check = JournalCheck()
    check.read(path.read_text().splitlines())
    report = check.report()
    assert report.findings == []
    assert (report.ids, report.runs, report.cut, report.unfinished) == (3, 1, 0, 0)


def message_events(path: Path) -> list[tuple[str, str]]:
    return [(line["id"], line["event"]) for line in read_lines(path) if line.get("id")]


def content_with_id(id_: str) -> Any:
    from jmsclient.message import MessageKind, PlainContent

    return PlainContent(kind=MessageKind.TEXT, body="fine", message_id=id_)


def test_half_line_of_a_killed_process_does_not_swallow_the_next_event(path: Path) -> None:
    path.write_bytes(b'{"event": "cut sh')
    journal = Journal(path)
    journal.start()
    emit("worker", "started", "text")
    journal.stop()
    half_line, *lines = path.read_text(encoding="utf-8").splitlines()
    assert half_line == '{"event": "cut sh'
    assert "started" in [json.loads(line)["event"] for line in lines]
