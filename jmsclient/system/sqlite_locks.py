"""Keeps the locks of open SQLite files in a forked child."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from jmsclient.system.fork import after_fork
from jmsclient.system.locks import lock_range_shared
from jmsclient.system.sqlite_files import shared_memory_of

SHARED_LOCK_RANGE = 0x40000002, 510
"""The offset and length of the bytes that SQLite locks in shared mode while it has a database file open.

SHARED_MEMORY_LOCK_RANGE is the equivalent for the `-shm` file.
"""
SHARED_MEMORY_LOCK_RANGE = 128, 1


class ForkLockKeeper:
    """Makes a forked child acquire the shared locks on the SQLite files that its parent has open.

    A child inherits SQLite's record of the parent's locks, but not the locks themselves. Without them, another process that opens
    or closes the file would assume that it is the only user. It would remove or reset the write-ahead log while the child is using
    it, and the child's writes would be lost. The child holds these locks until it exits.
    """

    def __init__(self) -> None:
        self._paths: list[Path] = []  # one item per connection; needs no lock, because append and remove are atomic
        self._descriptors: list[int] = []
        after_fork(self._lock_in_child)

    def add(self, path: Path) -> None:
        """Record that a connection to the file was opened."""
        self._paths.append(path)

    def remove(self, path: Path) -> None:
        """Record that a connection to the file was closed."""
        self._paths.remove(path)

    def _lock_in_child(self) -> None:
        for path in set(self._paths):
            self._lock(path, *SHARED_LOCK_RANGE)
            self._lock(shared_memory_of(path), *SHARED_MEMORY_LOCK_RANGE)

    def _lock(self, path: Path, start: int, length: int) -> None:
        with contextlib.suppress(OSError):  # a deleted file needs no lock
            file = os.open(path, os.O_RDONLY)
            self._descriptors.append(file)  # never closed, because closing any descriptor releases all locks on the file
            lock_range_shared(file, start, length)


fork_locks = ForkLockKeeper()
