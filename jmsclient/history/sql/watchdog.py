"""Ends a hung database call by shutting its socket down (TR-49), and runs the other timers of a SQL history.

The watchdog sends no cancel request, because cancelling makes a COMMIT that waits for a synchronous standby succeed without
replication.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK, monotonic
from jmsclient.history.failures import DatabaseDisconnectedError
from jmsclient.history.sql.drivers import Driver, driver_of
from jmsclient.system.fork import disown_after_fork

TICK = 0.5
"""The longest time that the watchdog's thread sleeps. No timer is shorter, so setting a timer never has to wake the thread."""


class Watchdog:
    """Runs timers on a thread that exists only while a timer is set. Thread-safe.

    Each message sets and cancels several timers. That takes no lock, because handler threads would queue for it.
    """

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self.disown()

    def disown(self) -> None:
        """Start without timers. This is also called in a forked child, whose timers refer to the parent's sockets."""
        self._wakeup = SYSTEM_CLOCK.wakeup()
        self._lock = threading.RLock()  # held while the thread starts or ends, and while an action runs
        self._timers: dict[int, tuple[float, Callable[[], object]]] = {}
        self._thread: threading.Thread | None = None
        disown_after_fork(self)

    def after(self, seconds: float, action: Callable[[], object]) -> int:
        """Schedule an action that neither blocks nor raises, and return its number for `cancel`."""
        number = next(self._numbers)
        self._timers[number] = (monotonic() + seconds, action)
        if self._thread is None:
            self._start()
        return number

    def cancel(self, number: int) -> bool:
        """Remove a timer. Return False if its action has run."""
        if self._timers.pop(number, None) is not None:
            return True
        with self._lock:  # wait until the action has ended
            return False

    def limit(self, driver: Driver, seconds: float) -> AbstractContextManager[None]:
        """Return a context manager that disconnects a connection to a server if its block takes longer than `seconds`."""
        return self.limit_current(lambda: driver, seconds) if driver.has_server else nullcontext()

    @contextmanager
    def limit_current(self, raw: Callable[[], Any], seconds: float) -> Iterator[None]:
        """Disconnect `raw()` if the block takes longer than `seconds`, and turn its error into DatabaseDisconnectedError."""
        timer = self.after(seconds, lambda: driver_of(raw()).disconnect())
        try:
            yield
        except Exception as error:
            if not self.cancel(timer):
                raise DatabaseDisconnectedError(f"the history's database did not respond within {seconds:g} s") from error
            raise
        finally:
            self.cancel(timer)

    def close(self) -> None:
        """Stop the thread, unless a timer is still set. Idempotent."""
        with self._lock:
            thread = None if self._timers else self._thread
        if thread is not None and thread is not threading.current_thread():
            self._wakeup.wake()
            thread.join(timeout=TICK)

    def _start(self) -> None:
        with self._lock:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="jmsclient-history-watchdog", daemon=True)
                thread.start()
                self._thread = thread

    def _run(self) -> None:
        pause = TICK
        while True:
            self._wakeup.wait(pause)
            with self._lock:
                now = monotonic()
                for number, (due, action) in self._timers.copy().items():
                    if due <= now and self._timers.pop(number, None) is not None:
                        with suppress(Exception):  # an error must not end the other timers
                            action()
                # `after` adds its timer before it reads `_thread`. So either this thread sees the timer, or `after` starts another.
                thread, self._thread = self._thread, None
                if not (timers := self._timers.copy()):
                    return
                self._thread = thread
            pause = min(TICK, *(due - now for due, _ in timers.values()))
