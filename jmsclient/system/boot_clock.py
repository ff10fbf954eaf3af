"""A clock that all processes of a machine share. On Linux it includes the time spent in suspend, and cannot be set."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from pathlib import Path

from jmsclient.system.precise_time import wall_time


class BootClock:
    """The time since the machine booted, with an id that distinguishes one boot from another."""

    def __init__(self) -> None:
        self.boot_id = ""  # without a boot id, `now` returns the wall clock time
        if sys.platform == "linux":
            with suppress(OSError):
                self.boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()

    def now(self) -> float:
        """Return the seconds since the boot, or the Unix time if the system has no boot id."""
        if sys.platform == "linux" and self.boot_id:
            return time.clock_gettime(time.CLOCK_BOOTTIME)
        return wall_time()

    def wall(self) -> float:
        """Return the Unix time in seconds.

        A history file reads this once per boot, to convert times since the boot to Unix times.
        """
        return time.time()
