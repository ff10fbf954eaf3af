"""Tells whether a file is on a file system that ends with its container, or at a reboot. Only Linux reports that."""

from __future__ import annotations

import os
import re
from pathlib import Path

MOUNT_TABLE = Path("/proc/self/mounts")
_TEMPORARY = frozenset({"overlay", "fuse.fuse-overlayfs", "tmpfs"})
_OCTAL_ESCAPE = re.compile(rb"\\([0-3][0-7]{2})")


def temporary_file_system(path: Path) -> str | None:
    """Return the type of the path's file system if it is temporary, and otherwise None."""
    types = _types_by_mount_point()
    real_path = Path(os.path.realpath(path))
    file_system = next((types[folder] for folder in (real_path, *real_path.parents) if folder in types), None)
    return file_system if file_system in _TEMPORARY else None


def _types_by_mount_point() -> dict[Path, str]:
    """Read the table of mounts, in which a later mount hides an earlier one at the same point."""
    try:
        mounts = [line.split(b" ") for line in MOUNT_TABLE.read_bytes().splitlines()]
    except OSError:
        return {}
    return {_unescaped(point): os.fsdecode(file_system) for _, point, file_system, *_ in mounts}


def _unescaped(mount_point: bytes) -> Path:
    return Path(os.fsdecode(_OCTAL_ESCAPE.sub(lambda match: bytes([int(match[1], 8)]), mount_point)))
