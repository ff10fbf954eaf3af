"""Records in FILE.handed-over which stored messages the application has seen, and how often.

After kill -9, exactly those messages are redelivered with a raised delivery count. The file is memory-mapped, so a record needs no
system call and survives a crash, though not a power loss. Blocks are written before they are mapped, so a full disk raises an error
instead of a signal.

Format: a header (`JMHO`, format number, 16-byte store id), then records of two 8-byte little-endian numbers: the sequence number,
and the count + 1 (0 means not yet written). Each number is written whole, the sequence number first. The last record for a sequence
number wins. A record is obsolete once its count is in the message's row; see `forget`.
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
_OLD_FORMAT, _OLD_RECORD = 1, struct.Struct(">QI")  # a record of format 1 is (sequence, count)
_FIRST_RECORD_OFFSET = _HEADER.size
_RECORD_SIZE = _RECORD.size
_GROWTH_BYTES = 1 << 16  # the file grows by this size, which must be a multiple of _RECORD_SIZE
ROTATE_AT = 1 << 20
"""The size in bytes at which the journal is rewritten without its obsolete records."""


class DeliveryJournal:
    """Records the messages that the application is about to see, in a file that survives kill -9. Thread-safe.

    Lock order: the broker's lock, then the journal's lock.
    """

    def __init__(self, store: Path, store_id: bytes, *, rotate_at: int = ROTATE_AT) -> None:
        self._path = store.with_name(store.name + ".handed-over")
        self._id = store_id
        self._rotate_at = rotate_at
        self._lock = threading.Lock()  # guards the file and `_unstored_counts`
        self._unstored_counts: dict[int, int] = {}
        self._file = -1
        self._map: mmap | bytearray = bytearray()
        self._offset = 0  # the offset of the next record
        self._end = 0  # the size of the mapping

    def read(self) -> dict[int, int]:
        """Return the delivery counts that an earlier process recorded, by sequence number.

        A journal that belongs to another store is ignored, and so is a partly written record.
        """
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
        """Start an empty journal, once the counts from `read` are in the store's rows. Raises StoreError."""
        with self._lock:
            self._rewrite()

    def mark(self, counts: Iterable[tuple[int, int]]) -> None:
        """Record (sequence, count) for messages that the application is about to see. Raises StoreError.

        Once this returns, the records survive kill -9.
        """
        for sequence, count in counts:
            self.mark_one(sequence, count)

    def mark_one(self, sequence: int, count: int) -> None:
        """Record the delivery count of one message that the application is about to see. This is a hot path."""
        with self._lock:
            offset = self._offset
            if offset == self._end:
                self._grow()
            # Advance the offset before writing the record. If a signal handler raises between the two steps, the file then has
            # an empty record, instead of a valid record that the next call would overwrite.
            self._offset = offset + _RECORD_SIZE
            _RECORD.pack_into(self._map, offset, sequence, count + 1)
            self._unstored_counts[sequence] = count

    def forget(self, counts: Mapping[int, int], deleted: Iterable[int]) -> None:
        """Drop the records that a store write has made obsolete.

        `counts` are the counts that the rows now have. A record with a higher count stays. `deleted` are the sequence numbers of
        the deleted rows.
        """
        with self._lock:
            unstored_counts = self._unstored_counts
            for sequence, count in counts.items():
                if unstored_counts.get(sequence, count + 1) <= count:
                    del unstored_counts[sequence]
            for sequence in deleted:
                unstored_counts.pop(sequence, None)
            # Write from the start of the file again, so that the same few pages are reused.
            if not unstored_counts and self._offset > _FIRST_RECORD_OFFSET:
                self._map[_FIRST_RECORD_OFFSET : self._offset] = bytes(self._offset - _FIRST_RECORD_OFFSET)
                self._offset = _FIRST_RECORD_OFFSET

    def rotate(self) -> None:
        """Rewrite the journal if it has grown too large. Call this only on the store's thread.

        If this raises StoreError, the old journal stays in use.
        """
        if self._offset >= self._rotate_at:
            with self._lock:
                self._rewrite()
                self._rotate_at = max(self._rotate_at, 2 * self._offset)

    def close(self) -> None:
        """Close the journal, and delete its file if all counts are in the store's rows. Later calls of `mark` raise StoreError."""
        with self._lock:
            if self._file >= 0:
                os.close(self._file)
                self._reset()
            if not self._unstored_counts:
                self._path.unlink(missing_ok=True)

    def disown(self) -> None:
        """Drop the parent's file in a forked child.

        This takes no lock, because a thread of the parent may have held the journal's lock at the fork.
        """
        self._reset()

    def _reset(self) -> None:
        self._file, self._map, self._offset, self._end = -1, bytearray(), 0, 0

    def _header(self, version: int) -> bytes:
        return _HEADER.pack(_MAGIC, version, self._id)

    def _grow(self) -> None:
        """Extend the file and its mapping. If the disk fills up partway, the added bytes are zeros, which count as no record."""
        try:
            _write(self._file, bytes(_GROWTH_BYTES), self._end)
            new_map = mmap(self._file, self._end + _GROWTH_BYTES)
        except OSError as error:
            raise StoreError(f"delivery journal {str(self._path)!r} cannot be written: {error}") from error
        self._map, self._end = new_map, self._end + _GROWTH_BYTES

    def _rewrite(self) -> None:
        data = self._header(_FORMAT) + b"".join(
            [_RECORD.pack(sequence, count + 1) for sequence, count in self._unstored_counts.items()]
        )
        end = _FIRST_RECORD_OFFSET + (1 + (len(data) - _FIRST_RECORD_OFFSET) // _GROWTH_BYTES) * _GROWTH_BYTES
        new_path = self._path.with_name(self._path.name + ".new")
        file = -1
        try:
            new_path.unlink(missing_ok=True)  # remove a leftover of a killed process, or a symlink planted by another user
            file = open_privately(new_path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            _write(file, data.ljust(end, b"\0"), 0)
            if not CAN_REMOVE_OPEN_FILES:
                os.close(file)
                file = -1
                self._replace_while_closed(new_path, len(data), end)
                return
            new_map = mmap(file, end)
            new_path.replace(self._path)
        except OSError as error:
            if file >= 0:
                os.close(file)
                new_path.unlink(missing_ok=True)
            raise StoreError(f"delivery journal {str(self._path)!r} cannot be written: {error}") from error
        if self._file >= 0:
            os.close(self._file)
        self._file, self._map, self._offset, self._end = file, new_map, len(data), end

    def _replace_while_closed(self, new_path: Path, offset: int, end: int) -> None:
        """Close the journal, replace its file and reopen it. If that raises OSError, the old file stays in use."""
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
    return record.iter_unpack(data[_FIRST_RECORD_OFFSET : len(data) - (len(data) - _FIRST_RECORD_OFFSET) % record.size])


def _write(file: int, data: bytes, offset: int) -> None:
    """Write all of `data` at `offset`, continuing after partial writes. Raises OSError."""
    written = 0
    while written < len(data):
        written += write_at(file, data[written:], offset + written)
