"""Distinguishes a slow handler from one that waits on a dead connection (TR-49).

A handler and its statements have no time limit. If a response is overdue, the monitor asks the server on another connection whether
it is still running the statement. It finds the transaction by a label, which also lets other workers end it once its lease has
expired.
"""

from __future__ import annotations

import hashlib
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from jmsclient.clock import monotonic
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.sql.drivers import Driver, Transaction
from jmsclient.history.sql.watchdog import TICK, Watchdog

UNREACHABLE_TIMEOUT = 60.0
"""The seconds that a handler's statement may remain unanswered while the monitor cannot query the server."""


class MonitorContext(NamedTuple):
    """The values that a history passes to the monitor of a transaction."""

    lease: float
    limit: float
    """The seconds within which a live server responds."""
    watchdog: Watchdog
    reading: Transaction
    """Lends another connection."""
    unblock: Callable[[], None]
    """Ends the transactions of dead workers that the handler may be waiting for."""


def label_of(key: Sequence[str]) -> str:
    """Return the label of a message's transactions, which has 26 characters."""
    return "jmsclient:" + hashlib.blake2b(ascii(key).encode(), digest_size=8).hexdigest()


class HandlerMonitor(ABC):
    """A context manager that disconnects the handler in its block if it waits in vain. Only a slow handler starts a thread."""

    def __init__(self, driver: Driver, label: str, context: MonitorContext) -> None:
        self._driver = driver
        self._label = label
        self._context = context
        self._lock = threading.Lock()  # held only while disconnecting, so that this never happens after the handler has returned
        self._watching = True

    def __enter__(self) -> None:
        self._timer = self._context.watchdog.after(self._context.limit, self._start)

    def __exit__(self, *_: object) -> None:
        self._context.watchdog.cancel(self._timer)
        with self._lock:
            self._watching = False

    @abstractmethod
    def _is_running(self) -> bool:
        """Return whether the server is running the handler's statement, or has answered it only just now."""

    def _has_ended(self) -> bool:
        """Return whether the server has certainly ended the handler's session."""
        return False

    def _start(self) -> None:
        with suppress(RuntimeError):  # the interpreter is exiting
            threading.Thread(target=self._run, name="jmsclient-history-monitor", daemon=True).start()

    def _run(self) -> None:
        driver, context = self._driver, self._context
        checked_at, session_checked_at = 0.0, monotonic()
        while self._watching:
            now, waiting_since, alive = monotonic(), driver.waiting_since, True
            if waiting_since is not None and now >= (last_alive_at := max(waiting_since, checked_at)) + context.limit:
                try:
                    alive, checked_at = self._is_running() or driver.has_unread_data(), now
                except HistoryUnavailableError:
                    alive = now < last_alive_at + max(context.lease, UNREACHABLE_TIMEOUT)
            elif not driver.sees_all_waits and now >= session_checked_at + context.lease:
                session_checked_at = now
                with suppress(HistoryUnavailableError):
                    alive = not self._has_ended()
            with self._lock:
                if not alive and self._watching and driver.waiting_since == waiting_since:
                    driver.disconnect()
            time.sleep(TICK)
