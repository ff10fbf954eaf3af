"""Lets the parent of `--workers` replace a child that is frozen or fails its liveness check.

A healthy child touches a file every second. An unhealthy one stops touching it and begins a graceful stop. The parent kills a
child whose file no longer changes.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from jmsclient.worker import Worker
from jmsclient.worker.health import Health

CHECK_INTERVAL = 1.0
MAX_MISSED_CHECKS = 60
"""The number of consecutive checks that a child may miss before it is killed.

The limit is a count instead of a duration, so that no child is killed after the parent and its children were suspended together.
"""


@contextmanager
def reporting_liveness(worker: Worker, file: Path | None) -> Iterator[None]:
    """Report this child's liveness until the block ends."""
    ended = threading.Event()
    health = Health(worker)

    def report() -> None:
        while not health.stuck_triggers():
            with suppress(OSError):  # the parent ignores a missing file
                if file is not None:
                    file.touch()
            if ended.wait(CHECK_INTERVAL):
                return
        worker.request_stop()

    threading.Thread(target=report, name="jmsclient-liveness", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


class LivenessMonitor:
    """Detects that a child has stopped touching its liveness file.

    Monitoring begins when the file first appears, because importing the application may take any amount of time.
    """

    def __init__(self, file: Path) -> None:
        file.unlink(missing_ok=True)
        self._file = file
        self._last_mtime = self._missed_checks = 0
        self._check_at = 0.0

    def has_failed(self, now: float) -> bool:
        """Check the liveness file if a check is due. Return True only at the check that reaches `MAX_MISSED_CHECKS`."""
        if now < self._check_at:
            return False
        self._check_at = now + CHECK_INTERVAL
        try:
            mtime = self._file.stat().st_mtime_ns
        except OSError:
            return False
        self._missed_checks = self._missed_checks + 1 if mtime == self._last_mtime else 0
        self._last_mtime = mtime
        return self._missed_checks == MAX_MISSED_CHECKS
