"""Process identity and liveness, read from /proc on Linux."""

from __future__ import annotations

import hashlib
import os
from functools import lru_cache
from pathlib import Path

ZOMBIE_STATES = ("Z", "X", "x")


def has_exited(pid: int, started: str) -> bool:
    """Return whether the process with this ID and start time is known to have exited."""
    try:
        os.kill(pid, 0)  # Probe with signal 0 first, because /proc may hide another user's processes.
    except ProcessLookupError:
        return True
    except (OSError, OverflowError):
        pass
    stat = process_stat(pid)
    if stat is None:
        return False
    state, threads, actual_start = stat
    return actual_start != started or (state in ZOMBIE_STATES and threads <= 1)


def start_time(pid: int) -> str:
    """Return when a process started, in ticks since the boot, or an empty string if that is unknown."""
    stat = process_stat(pid)
    return "" if stat is None else stat[2]


def process_stat(pid: int) -> tuple[str, int, str] | None:
    """Return a process's state, thread count and start time in ticks since the boot, or None if they cannot be read."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
        return fields[0], int(fields[17]), fields[19]
    except (OSError, ValueError, IndexError):
        return None


@lru_cache(maxsize=1)
def pid_scope(pid: int) -> str:
    """Return a hash of the boot id and of this process's PID and time namespaces.

    Process IDs and start times are comparable only between processes with the same hash. Return an empty string if these values
    cannot be read, or if /proc belongs to another PID namespace.
    """
    try:
        if os.readlink("/proc/self") != str(pid):
            return ""
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        identifiers = [boot_id, os.readlink("/proc/self/ns/pid")]
    except OSError:
        return ""
    if os.path.lexists("/proc/self/ns/time"):
        identifiers.append(os.readlink("/proc/self/ns/time"))
    return hashlib.sha256("\n".join(identifiers).encode()).hexdigest()[:12]
