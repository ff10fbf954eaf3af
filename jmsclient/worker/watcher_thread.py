"""The thread of each of a worker's periodic jobs. They share none, so that a job whose history hangs delays no other."""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient.clock import SYSTEM_CLOCK

STOP_TIMEOUT = 1.0


class WatcherThread(threading.Thread):
    """A daemon thread whose `target` loops for as long as `pause` returns True."""

    def __init__(self, target: Callable[[], None], *, name: str) -> None:
        super().__init__(target=target, name=name, daemon=True)
        self._stop_request = SYSTEM_CLOCK.wakeup()
        self.is_stopping = False

    def pause(self, seconds: float) -> bool:
        """Wait until the next round is due. Return False at once if `stop` is called."""
        return not self._stop_request.wait(seconds)

    def stop(self) -> None:
        """End the loop, and wait at most `STOP_TIMEOUT` for it, because its history may not respond."""
        self.is_stopping = True
        self._stop_request.wake()
        if self.is_alive():
            self.join(STOP_TIMEOUT)
