"""Renews leases and applies stop, suspend and disable requests while a pipeline's thread is in a handler.

A serial trigger runs its handler inline, because two thread switches per message would dominate its cost. So does a transacted
lane on a Java client. The pipeline lock keeps the watchdog and the pipeline's thread from working at the same time.

Rules: TR-40, TR-61.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient.clock import Clock

MAX_INTERVAL = 0.5
MIN_INTERVAL = 0.01

WatchdogStep = Callable[[], float | None]
"""Runs a pipeline's due timers if its thread is in a handler. Returns the seconds until the next timer, or None if unknown."""


class InlineWatchdog:
    """A worker's or lane's watchdog, whose thread runs from the first `add` until `stop`. Thread-safe. `wake` is signal-safe."""

    def __init__(self, name: str, clock: Clock, *, stops_at_remove: bool = False) -> None:
        self._stops_at_remove = stops_at_remove
        self._name = name
        self._wakeup = clock.wakeup()
        self._steps: tuple[WatchdogStep, ...] = ()
        self._interval = MAX_INTERVAL
        self._lock = threading.Lock()  # guards `_steps` and the start of the thread; never held during a step
        self._thread: threading.Thread | None = None
        self._stopping = False

    def add(self, step: WatchdogStep, interval: float) -> None:
        """Call a pipeline's `step` at least every `interval` seconds."""
        with self._lock:
            self._steps = (*self._steps, step)
            self._interval = max(MIN_INTERVAL, min(self._interval, interval))
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name=f"jmsclient-{self._name}-watchdog", daemon=True)
                self._thread.start()
        self._wakeup.wake()

    def remove(self, step: WatchdogStep) -> None:
        """Stop calling the `step` of a pipeline that has ended."""
        with self._lock:
            self._steps = tuple(other for other in self._steps if other != step)
        if self._stops_at_remove:
            self.stop()

    def wake(self) -> None:
        """Run all steps at once, because a pipeline has received a request."""
        self._wakeup.wake()

    def stop(self) -> None:
        """Stop the watchdog's thread, and wait up to five seconds for it."""
        self._stopping = True
        self._wakeup.wake()
        with self._lock:
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(5.0)

    def _run(self) -> None:
        timeout = self._interval
        while True:
            self._wakeup.wait(timeout)
            if self._stopping:
                return
            delays = [remaining for step in self._steps if (remaining := step()) is not None]
            timeout = min(self._interval, max(MIN_INTERVAL, min(delays, default=MAX_INTERVAL)))
