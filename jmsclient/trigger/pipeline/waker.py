"""Wakes the thread that runs a pipeline's loop, and also the watchdog while that thread is in a handler."""

from __future__ import annotations

from jmsclient.clock import Wakeup
from jmsclient.trigger.execution.watchdog import InlineWatchdog


class Waker:
    """Wakes a pipeline's loop, which waits on `wakeup`. Any thread or signal handler may call `wake`."""

    def __init__(self, wakeup: Wakeup, watchdog: InlineWatchdog | None) -> None:
        self.wakeup = wakeup
        self.watchdog = watchdog
        self.in_handler = False
        """Whether the pipeline's thread has released the pipeline lock to run a handler."""

    def wake(self) -> None:
        """Run the next loop iteration as soon as possible."""
        self.wakeup.wake()
        if self.in_handler and self.watchdog is not None:
            self.watchdog.wake()
