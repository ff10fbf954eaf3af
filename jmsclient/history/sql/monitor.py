"""Distinguishes a slow handler from one that waits on a dead connection (TR-49).

A handler and its statements have no time limit. If a response is overdue, the monitor asks the server on another connection whether
it is still running the statement. It finds the transaction by a label, which also lets other workers end it once its lease has
expired.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from jmsclient.clock import monotonic
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.sql.dialect import Activity, dialect_of
from jmsclient.history.sql.drivers import Driver, Transaction
from jmsclient.history.sql.watchdog import TICK, Watchdog

UNREACHABLE_TIMEOUT = 60.0
"""The seconds that a handler's statement may remain unanswered while the monitor cannot query the server."""


def label_of(key: Sequence[str]) -> str:
    """Return the label of a message's transactions, which has 26 characters."""
    return "jmsclient:" + hashlib.blake2b(ascii(key).encode(), digest_size=8).hexdigest()


@dataclass
class HandlerMonitor:
    """A context manager that disconnects the handler in its block if it waits in vain. Only a slow handler starts a thread."""

    driver: Driver
    label: str
    lease: float
    limit: float
    """The seconds within which a live server responds."""
    watchdog: Watchdog
    reading: Transaction
    """Lends another connection."""
    unblock: Callable[[], None]
    """Ends the transactions of dead workers that the handler may be waiting for."""

    def __enter__(self) -> None:
        self._lock = threading.Lock()  # held only while disconnecting, so that this never happens after the handler has returned
        self._watching = True
        self._timer = self.watchdog.after(self.limit, self._start)

    def __exit__(self, *_: object) -> None:
        self.watchdog.cancel(self._timer)
        with self._lock:
            self._watching = False

    def _start(self) -> None:
        threading.Thread(target=self._run, name="jmsclient-history-monitor", daemon=True).start()

    def _activity(self) -> Activity:
        if not self.driver.has_label(self.label):
            return "running"
        with self.reading() as other:
            activity = dialect_of(other).activity(other, self.label, self.limit)
        if activity == "blocked":
            self.unblock()
        return activity

    def _run(self) -> None:
        checked_at = 0.0
        session_checked_at = monotonic()
        while self._watching:
            now = monotonic()
            waiting_since = self.driver.waiting_since
            alive = True
            if waiting_since is not None and now >= (last_alive_at := max(waiting_since, checked_at)) + self.limit:
                try:
                    alive, checked_at = self._activity() in ("running", "blocked") or self.driver.has_unread_data(), now
                except HistoryUnavailableError:
                    alive = now < last_alive_at + max(self.lease, UNREACHABLE_TIMEOUT)
            elif not self.driver.sees_all_waits and now >= session_checked_at + self.lease:
                session_checked_at = now
                with suppress(HistoryUnavailableError):
                    alive = self._activity() != "ended"
            with self._lock:
                if not alive and self._watching and self.driver.waiting_since == waiting_since:
                    self.driver.disconnect()
            time.sleep(TICK)
