"""Who holds a claim: which process, on which boot of which machine; and whether that process is known to be dead (TR-69).

Only a process of the same boot and the same namespace of processes may say so: a number means nothing elsewhere. What cannot be
found out counts as alive, for the lease ends all the same. Must not know an entry. Linux; elsewhere nobody is ever called dead.
"""

from __future__ import annotations

import hashlib
import os
import socket
from functools import lru_cache
from pathlib import Path

ZOMBIES = ("Z", "X", "x")


def this_process() -> str:
    """`HOST:PID/PLACE.START`, as a claim names its owner; without what is behind the slash where the system does not tell it."""
    return _name(os.getpid())


def is_dead(owner: str | None) -> bool:
    """Whether this owner is a process that has ended, and that could be seen from here. A stopped one is alive; a zombie is dead,
    unless threads of it still run."""
    if owner == this_process():
        return False
    who, _, where = (owner or "").rpartition("/")
    place, _, started = where.partition(".")
    pid = who.rpartition(":")[2]
    if not place or place != _place(os.getpid()) or not (pid.isascii() and pid.isdigit() and int(pid) > 0):
        return False
    try:
        os.kill(int(pid), 0)  # first: of another user's process the rest may be hidden
    except ProcessLookupError:
        return True
    except (OSError, OverflowError):
        pass
    found = _stat(int(pid))
    if found is None:
        return False
    state, threads, since = found
    return since != started or (state in ZOMBIES and threads <= 1)


@lru_cache(maxsize=1)
def _name(pid: int) -> str:
    """Found out once, so a process keeps its name when its host gets another."""
    found, place = _stat(pid), _place(pid)
    return f"{socket.gethostname()}:{pid}" + (f"/{place}.{found[2]}" if found is not None and place else "")


os.register_at_fork(after_in_child=_name.cache_clear)  # a descendant may get the number of an ancestor that has ended


def _stat(pid: int) -> tuple[str, int, str] | None:
    """State, number of threads, and start in ticks since the boot."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
        return fields[0], int(fields[17]), fields[19]
    except (OSError, ValueError, IndexError):
        return None


@lru_cache(maxsize=1)
def _place(pid: int) -> str:
    """The boot, and the namespaces in which processes have their numbers and starts, of this process; empty where the system does
    not tell, or where /proc shows the processes of another namespace."""
    try:
        if os.readlink("/proc/self") != str(pid):
            return ""
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        names = [boot, os.readlink("/proc/self/ns/pid")]
    except OSError:
        return ""
    if os.path.lexists("/proc/self/ns/time"):
        names.append(os.readlink("/proc/self/ns/time"))
    return hashlib.sha256("\n".join(names).encode()).hexdigest()[:12]
