"""Advisory file locks. No call waits: each raises OSError if a conflicting lock is held."""

from __future__ import annotations

import sys

if sys.platform == "win32":
    import msvcrt
    import os
else:
    import fcntl


def lock_exclusive(file: int) -> None:
    """Lock a whole file until every copy of this descriptor is closed."""
    if sys.platform == "win32":
        os.lseek(file, 1 << 30, os.SEEK_SET)  # a locked range cannot be read, so lock a byte far beyond the content
        msvcrt.locking(file, msvcrt.LK_NBLCK, 1)
    else:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def lock_range_shared(file: int, start: int, length: int) -> None:
    """Take a read lock on a byte range, as SQLite does. Closing any descriptor of the file in this process releases it."""
    if sys.platform != "win32":  # only forked children need this lock, and Windows cannot fork
        fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)
