"""Who holds a claim: which process, on which boot of which machine; and whether that process is known to be dead (TR-69).

Only a process of the same boot and the same namespace of processes may say so: a number means nothing elsewhere. What cannot be
found out counts as alive, for the lease ends all the same. Must not know an entry.
"""

from __future__ import annotations

import os
import socket
from functools import lru_cache

from jmsclient.system.fork import after_fork
from jmsclient.system.processes import has_exited, pid_scope, start_time


def this_process() -> str:
    """`HOST:PID/PLACE.START`, as a claim names its owner; without what is behind the slash where the system does not tell it."""
    return _process_name(os.getpid())


def is_dead(owner: str | None) -> bool:
    """Whether this owner is a process that has ended, and that could be seen from here. A stopped one is alive; a zombie is dead,
    unless threads of it still run."""
    if owner == this_process():
        return False
    host_and_pid, _, scope_and_start = (owner or "").rpartition("/")
    scope, _, started = scope_and_start.partition(".")
    pid = host_and_pid.rpartition(":")[2]
    if not scope or scope != pid_scope(os.getpid()) or not (pid.isascii() and pid.isdigit() and int(pid) > 0):
        return False
    return has_exited(int(pid), started)


@lru_cache(maxsize=1)
def _process_name(pid: int) -> str:
    """Found out once, so a process keeps its name when its host gets another."""
    started, scope = start_time(pid), pid_scope(pid)
    return f"{socket.gethostname()}:{pid}" + (f"/{scope}.{started}" if started and scope else "")


after_fork(_process_name.cache_clear)  # a descendant may get the number of an ancestor that has ended
