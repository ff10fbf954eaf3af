"""Names the process that owns a claim, and detects whether that process is dead (TR-69).

A process id is meaningful only within one boot and one PID namespace, which together form its scope. Only owners in this process's
scope can be checked. Any other owner counts as alive, which is safe because its lease expires anyway.
"""

from __future__ import annotations

import os
import socket
from functools import lru_cache

from jmsclient.system.fork import after_fork
from jmsclient.system.processes import has_exited, pid_scope, start_time


def this_process() -> str:
    """Return this process's owner name: `HOST:PID/SCOPE.START`, or `HOST:PID` if its scope or start time is unknown."""
    return _process_name(os.getpid())


def is_dead(owner: str | None) -> bool:
    """Return whether the owner is a process that has exited. An owner from another boot or PID namespace counts as alive.

    A suspended process is alive. A zombie is dead, unless some of its threads are still running.
    """
    if owner == this_process():
        return False
    host_and_pid, _, scope_and_start = (owner or "").rpartition("/")
    scope, _, started = scope_and_start.partition(".")
    pid = host_and_pid.rpartition(":")[2]
    if not scope or scope != pid_scope(os.getpid()):
        return False
    is_valid_pid = pid.isascii() and pid.isdigit() and int(pid) > 0
    return is_valid_pid and has_exited(int(pid), started)


@lru_cache(maxsize=1)
def _process_name(pid: int) -> str:
    """Build the owner name. The result is cached, so a process keeps its name if the host is renamed."""
    started = start_time(pid)
    scope = pid_scope(pid)
    return f"{socket.gethostname()}:{pid}" + (f"/{scope}.{started}" if started and scope else "")


after_fork(_process_name.cache_clear)  # a descendant may reuse the process id of an ancestor that has exited
