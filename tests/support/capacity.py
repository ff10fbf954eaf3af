"""Prints the number of test processes that `make test` starts on this machine, or in this container."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path

MAX_PROCESSES = 9
BYTES_PER_PROCESS = 400_000_000
"""The memory of a test process and of the programs that it starts."""


def count_processes(cores: int, memory: int, root: Path = Path("/")) -> int:
    """Return two processes per usable core and one more, because tests often wait, but no more than fit in the memory."""
    for group in _control_groups(root):
        match _numbers(group / "cpu.max") or _numbers(group / "cpu/cpu.cfs_quota_us") + _numbers(group / "cpu/cpu.cfs_period_us"):
            case [quota, period]:
                cores = min(cores, math.ceil(quota / period))
        memory = min([memory, *_numbers(group / "memory.max"), *_numbers(group / "memory/memory.limit_in_bytes")])
    return max(1, min(2 * cores + 1, memory // BYTES_PER_PROCESS, MAX_PROCESSES))


def _control_groups(root: Path) -> list[Path]:
    """Return the folders of this process's cgroup and of its ancestors. For cgroup v1, return only the top folder."""
    own = Path(_text(root / "proc/self/cgroup").partition("0::/")[2].strip())
    return [root / "sys/fs/cgroup" / group for group in (own, *own.parents)]


def _numbers(file: Path) -> list[int]:
    """Return the numbers in a file, without `max` and `-1`, which mean that there is no limit."""
    return [int(word) for word in _text(file).split() if word.isdigit()]


def _text(file: Path) -> str:
    with suppress(OSError):
        return file.read_text(encoding="utf-8")
    return ""


if __name__ == "__main__":
    usable_cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    print(count_processes(usable_cores, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")))
