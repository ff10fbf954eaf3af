"""Tests the delivery journal: torn and foreign files, growth, rotation, a full disk, fork and the older format (IF-11)."""

from __future__ import annotations

import errno
import os
import struct
from pathlib import Path

import pytest

from jmsclient.errors import StoreError
from jmsclient_embedded.store.delivery_journal import DeliveryJournal

STORE_ID, OTHER_STORE_ID = b"a" * 16, b"b" * 16
HEADER_SIZE, RECORD_SIZE = 24, 16  # the offset of the first record, and the size of each record
MANY_RECORDS = 10_000
"""A number of records that exceeds the initial size of a journal."""


def journal(folder: Path, identity: bytes = STORE_ID, *, rotate_at: int = 1 << 20) -> DeliveryJournal:
    return DeliveryJournal(folder / "s.db", identity, rotate_at=rotate_at)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "s.db.handed-over"


@pytest.mark.rule("IF-11")
def test_last_record_for_message_wins(tmp_path: Path) -> None:
    first = journal(tmp_path)
    assert first.read() == {}
    first.start()
    first.mark([(1, 1), (2, 3)])
    first.mark([(1, 2)])
    first.mark_one(2, 0)
    assert journal(tmp_path).read() == {1: 2, 2: 0}
    first.close()
    assert journal(tmp_path).read() == {1: 2, 2: 0}


def test_journal_of_another_store_is_ignored(tmp_path: Path) -> None:
    first = journal(tmp_path, OTHER_STORE_ID)
    first.start()
    first.mark([(1, 1)])
    first.close()
    assert journal(tmp_path).read() == {}


@pytest.mark.parametrize("cut", range(1, RECORD_SIZE + 1))
def test_torn_record_is_ignored_and_earlier_records_survive(tmp_path: Path, file: Path, cut: int) -> None:
    first = journal(tmp_path)
    first.start()
    first.mark([(1, 1), (2, 1)])
    os.truncate(file, HEADER_SIZE + 2 * RECORD_SIZE - cut)
    assert journal(tmp_path).read() == {1: 1}
    os.truncate(file, 0)  # because the file is still memory-mapped
    first.disown()


@pytest.mark.rule("IF-11")
def test_record_without_count_does_not_override_earlier_record(tmp_path: Path, file: Path) -> None:
    first = journal(tmp_path)
    first.start()
    first.mark([(7, 1)])
    with file.open("r+b") as torn:
        torn.seek(HEADER_SIZE + RECORD_SIZE)
        torn.write(struct.pack("<Q", 7))
    assert journal(tmp_path).read() == {7: 1}
    first.close()


def test_previous_journal_format_is_readable(tmp_path: Path, file: Path) -> None:
    file.write_bytes(struct.pack(">4sI16s", b"JMHO", 1, STORE_ID) + struct.pack(">QIQIQI", 1, 1, 2, 5, 1, 3) + b"\0\0\0\0")
    assert journal(tmp_path).read() == {1: 3, 2: 5}
    assert journal(tmp_path, OTHER_STORE_ID).read() == {}


def test_journal_grows_without_losing_records(tmp_path: Path) -> None:
    first = journal(tmp_path)
    first.start()
    for number in range(MANY_RECORDS):
        first.mark_one(number + 1, 2)
    assert journal(tmp_path).read() == {number + 1: 2 for number in range(MANY_RECORDS)}
    first.close()


def test_journal_reuses_space_when_all_records_are_obsolete(tmp_path: Path, file: Path) -> None:
    first = journal(tmp_path)
    first.start()
    size = file.stat().st_size
    for number in range(MANY_RECORDS):
        first.mark([(number + 1, 1)])
        first.forget({}, [number + 1])
    first.mark([(1, 2)])
    assert file.stat().st_size == size
    assert journal(tmp_path).read() == {1: 2}
    first.close()


def test_rotation_keeps_counts_not_yet_in_database(tmp_path: Path, file: Path) -> None:
    first = journal(tmp_path, rotate_at=200)
    first.start()
    for number in range(MANY_RECORDS):
        first.mark([(number, 1)])
    full = file.stat().st_size
    first.forget({}, range(98))
    # 98 has an older count than its record, 99 has the same count, and the last has no record.
    first.forget({98: 0, 99: 1, MANY_RECORDS: 1}, [])
    first.forget({}, range(100, MANY_RECORDS))
    first.rotate()
    assert file.stat().st_size < full
    first.mark([(500, 4)])
    assert journal(tmp_path).read() == {98: 1, 500: 4}
    first.close()
    assert file.exists()  # the count of 98 is not in the database, so the journal is kept


def test_close_removes_journal_without_pending_records(tmp_path: Path, file: Path) -> None:
    first = journal(tmp_path)
    first.start()
    first.mark([(1, 1)])
    first.forget({1: 1}, [])
    first.close()
    assert not file.exists()
    with pytest.raises(StoreError):
        first.mark([(2, 1)])


@pytest.mark.parametrize("room", [0, 5, 4096])
def test_full_disk_fails_hand_over_without_torn_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, room: int) -> None:
    first = journal(tmp_path)
    first.start()
    write, remaining = os.pwrite, room

    def full(handle: int, data: bytes, offset: int) -> int:
        nonlocal remaining
        if not remaining:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        done = write(handle, data[:remaining], offset)
        remaining -= done
        return done

    numbers = iter(range(1, MANY_RECORDS))
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", full)
        with pytest.raises(StoreError, match="No space left"):
            first.mark((number, 1) for number in numbers)
    marked = next(numbers) - 2  # the record before the failed write
    assert 0 < marked < MANY_RECORDS
    assert journal(tmp_path).read() == dict.fromkeys(range(1, marked + 1), 1)
    first.mark([(MANY_RECORDS, 1)])
    assert journal(tmp_path).read() == dict.fromkeys((*range(1, marked + 1), MANY_RECORDS), 1)
    first.close()


def test_rotation_on_full_disk_keeps_old_journal(tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first = journal(tmp_path, rotate_at=HEADER_SIZE)
    first.start()
    first.mark([(1, 1)])

    def full(handle: int, data: bytes, offset: int) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", full)
        with pytest.raises(StoreError, match="No space left"):
            first.rotate()
    first.mark([(2, 1)])
    assert journal(tmp_path).read() == {1: 1, 2: 1}
    assert list(tmp_path.iterdir()) == [file]
    first.close()


@pytest.mark.rule("IF-40")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12+ warns about fork with threads
def test_forked_child_cannot_write_to_parent_journal(tmp_path: Path) -> None:
    first = journal(tmp_path)
    first.start()
    first.mark([(1, 1)])
    child = os.fork()
    if child == 0:  # the child must not return into pytest
        code = 1
        try:
            first.disown()
            first.mark([(2, 1)])
        except StoreError:
            code = 0
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    first.mark([(3, 1)])
    assert journal(tmp_path).read() == {1: 1, 3: 1}
    first.close()
