"""Lets read-only commands open files of an older format without migrating them.

An older release refuses a migrated file, so inspecting its files with a newer command line must not change their format.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

FileKind = Literal["store", "history"]

_read_only_kinds: list[tuple[FileKind, ...]] = []
"""The file kinds of each active `without_migration` block. It is process-wide because background threads open connections."""


@contextmanager
def without_migration(*kinds: FileKind) -> Iterator[None]:
    """Disable the migration of these kinds of file during the block. The caller must only read such files."""
    _read_only_kinds.append(kinds)
    try:
        yield
    finally:
        _read_only_kinds.remove(kinds)


def may_migrate(kind: FileKind) -> bool:
    """Return whether a file that is being opened now may be brought to the current format."""
    return not any(kind in kinds for kinds in _read_only_kinds)
