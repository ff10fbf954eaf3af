"""Records in FILE.handed-over which stored messages the application has seen, and how often.

After kill -9, exactly those messages return with a raised delivery count. The file is memory-mapped, so a record needs no
system call and survives a crash, though not a power loss. Blocks are written before they are mapped, so a full disk raises an
error instead of a signal.

Format: a header (`JMHO`, format number, 16-byte store id), then records of two 8-byte little-endian numbers: the sequence
number, and the count + 1 (0 means not yet written). Each number is written whole, the sequence number first. The last record
for a sequence number wins. A record is obsolete once its count is in the message's row; see `forget`.
"""

from __future__ import annotations

import os
import struct
import threading
from collections.abc import Iterable, Mapping
from mmap import mmap
from pathlib import Path

from jmsclient.errors import StoreError
from jmsclient.system.files import CAN_REMOVE_OPEN_FILES, open_privately, write_at

_HEADER = struct.Struct(">4sI16s")
_RECORD = struct.Struct("<QQ")
_MAGIC = b"JMHO"
_FORMAT = 2
_OLD_FORMAT, _OLD_RECORD = 1, struct.Struct(">QI")  # sequence, count
_FIRST, _STEP = _HEADER.size, _RECORD.size
_GROWTH = 1 << 16  # bytes, a multiple of _STEP
ROTATE_AT = 1 << 20
"""Bytes at which the journal is written anew with what is still needed."""


class DeliveryJournal:
    """Notes which messages are about to be seen, in a file that survives kill -9. Thread-safe. Lock order: the broker's lock, then
    this one."""

    def __init__(self, store: Path, store_id: bytes, *, rotate_at: int = ROTATE_AT) -> None:
        self._path = store.with_name(store.name + ".handed-over")
        self._id = store_id
        self._rotate_at = rotate_at
        self._lock = threading.Lock()  # guards the file and `_open`
        self._open: dict[int, int] = {}
        self._file = -1
        self._map: mmap | bytearray = bytearray()
        self._offset = 0  # where the next record goes
        self._end = 0  # of the map

    def read(self) -> dict[int, int]:
        """The counts that an earlier process left, by sequence. A journal of another store is none; a torn record is ignored."""
        try:
            with os.fdopen(open_privately(self._path, os.O_RDONLY), "rb") as file:
                data = file.read()
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise StoreError(f"delivery journal {str(self._path)!r} cannot be read: {error}") from error
        if data.startswith(self._header(_FORMAT)):
            return {sequence: value - 1 for sequence, value in _records(_RECORD, data) if value}
        return dict(_records(_OLD_RECORD, data)) if data.startswith(self._header(_OLD_FORMAT)) else {}

    def start(self) -> None:
        """Begin an empty journal: what was read is in the rows now. Raises StoreError."""
        with self._lock:
            self._rewrite()

    def mark(self, counts: Iterable[tuple[int, int]]) -> None:
        """Note that messages, by (sequence, count), are about to be seen. Once this has returned, not even kill -9 undoes it.
        Raises StoreError."""
        for sequence, count in counts:
            self.mark_one(sequence, count)

    def mark_one(self, sequence: int, count: int) -> None:
        """Note that one message is about to be seen. Hot path: each receive pays this."""
        with self._lock:
            offset = self._offset
            if offset == self._end:
                self._grow()
            self._offset = (
                offset + _STEP
            )  # first: an exception of a signal handler leaves an empty record, not one that is overwritten
            _RECORD.pack_into(self._map, offset, sequence, count + 1)
            self._open[sequence] = count

    def forget(self, counts: Mapping[int, int], deleted: Iterable[int]) -> None:
        """The rows of `counts` now hold these, later marks of the same message stay; those of `deleted` are no more."""
        with self._lock:
            marks = self._open
            for sequence, count in counts.items():
                if marks.get(sequence, count + 1) <= count:
                    del marks[sequence]
            for sequence in deleted:
                marks.pop(sequence, None)
            if not marks and self._offset > _FIRST:  # begin at the front again: the few pages that are in use stay the same
                self._map[_FIRST : self._offset] = bytes(self._offset - _FIRST)
                self._offset = _FIRST

    def rotate(self) -> None:
        """Write it anew if it has grown. On the store's thread only. Raises StoreError; the old one serves on."""
        if self._offset >= self._rotate_at:
            with self._lock:
                self._rewrite()
                self._rotate_at = max(self._rotate_at, 2 * self._offset)

    def close(self) -> None:
        """Close it, and remove it where every count is in its row. What is marked later raises StoreError."""
        with self._lock:
            if self._file >= 0:
                os.close(self._file)
                self._reset()
            if not self._open:
                self._path.unlink(missing_ok=True)

    def disown(self) -> None:
        """After a fork, in the child: the file is the parent's. Takes no lock: another thread of the parent's may have held it."""
        self._reset()

    def _reset(self) -> None:
        self._file, self._map, self._offset, self._end = -1, bytearray(), 0, 0

    def _header(self, version: int) -> bytes:
        return _HEADER.pack(_MAGIC, version, self._id)

    def _grow(self) -> None:
        """Room for more. What was written of it when the disk was found full is zeros: no record."""
        try:
            _write(self._file, bytes(_GROWTH), self._end)
            larger = mmap(self._file, self._end + _GROWTH)
        except OSError as error:
            raise StoreError(f"delivery journal {str(self._path)!r} cannot be written: {error}") from error
        self._map, self._end = larger, self._end + _GROWTH

    def _rewrite(self) -> None:
        data = self._header(_FORMAT) + b"".join([_RECORD.pack(sequence, count + 1) for sequence, count in self._open.items()])
        end = _FIRST + (1 + (len(data) - _FIRST) // _GROWTH) * _GROWTH
        new_path = self._path.with_name(self._path.name + ".new")
        file = -1
        try:
            new_path.unlink(missing_ok=True)  # of a process that was killed, or a link that somebody else put there
            file = open_privately(new_path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            _write(file, data.ljust(end, b"\0"), 0)
            if not CAN_REMOVE_OPEN_FILES:
                os.close(file)
                file = -1
                self._replace_while_closed(new_path, len(data), end)
                return
            mapped = mmap(file, end)
            new_path.replace(self._path)
        except OSError as error:
            if file >= 0:
                os.close(file)
                new_path.unlink(missing_ok=True)
            raise StoreError(f"delivery journal {str(self._path)!r} cannot be written: {error}") from error
        if self._file >= 0:
            os.close(self._file)
        self._file, self._map, self._offset, self._end = file, mapped, len(data), end

    def _replace_while_closed(self, new_path: Path, offset: int, end: int) -> None:
        """Close the journal, replace it and open it again. If it cannot be replaced, the old one stays in use. Raises OSError."""
        position = self._offset, self._end
        if isinstance(self._map, mmap):
            self._map.close()
            os.close(self._file)
            self._reset()
        try:
            new_path.replace(self._path)
            position = offset, end
        finally:
            if any(position):
                self._reopen(*position)

    def _reopen(self, offset: int, end: int) -> None:
        file = open_privately(self._path, os.O_RDWR)
        try:
            self._file, self._map, self._offset, self._end = file, mmap(file, end), offset, end
        except OSError:
            os.close(file)
            raise


def _records(record: struct.Struct, data: bytes) -> Iterable[tuple[int, int]]:
    return record.iter_unpack(data[_FIRST : len(data) - (len(data) - _FIRST) % record.size])


def _write(file: int, data: bytes, offset: int) -> None:
    """Write all of the data, in as many calls as that takes. Raises OSError."""
    written = 0
    while written < len(data):
        written += write_at(file, data[written:], offset + written)
