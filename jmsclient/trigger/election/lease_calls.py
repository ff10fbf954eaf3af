"""Combines the lease calls of a worker's triggers, so that their number does not grow with the number of triggers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

from jmsclient.clock import Clock
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.replica_leases import StoredLease, read_leases, write_leases

Request = TypeVar("Request")
GATHER_TIME = 0.02
"""Seconds for which a periodic call waits for those of the other triggers, which are due at the same time."""


class CombinedCall(Generic[Request]):
    """Calls `function` for the requests of several threads at once. The first of these threads makes the call. Thread-safe."""

    def __init__(self, function: Callable[[Sequence[Request]], list[StoredLease | None]], clock: Clock) -> None:
        self._function = function
        self._clock = clock
        self._lock = threading.Lock()  # guards `_waiting`
        self._waiting: list[tuple[Request, SignalSafeFuture[StoredLease | None]]] = []

    def alone(self, request: Request) -> StoredLease | None:
        """Make a call at once, and return the stored lease. Raises HistoryUnavailableError."""
        return self._function([request])[0]

    def together(self, request: Request) -> StoredLease | None:
        """Make a call with the requests that follow within `GATHER_TIME`, and return as `alone` does."""
        result: SignalSafeFuture[StoredLease | None] = SignalSafeFuture(self._clock)
        with self._lock:
            self._waiting.append((request, result))
            is_first = len(self._waiting) == 1
        if is_first:
            self._clock.wakeup().wait(GATHER_TIME)
            self._call_for_waiting()
        return result.wait(None)

    def _call_for_waiting(self) -> None:
        with self._lock:
            waiting, self._waiting = self._waiting, []
        try:
            leases = self._function([request for request, _ in waiting])
        except Exception as error:  # noqa: BLE001  # each waiting thread raises it
            for _, result in waiting:
                result.fail(error)
        else:
            for (_, result), lease in zip(waiting, leases, strict=True):
                result.set_result(lease)


class LeaseCalls:
    """One worker's reads and writes of the leases in one history."""

    def __init__(self, history: DocumentHistory, clock: Clock) -> None:
        self.read = CombinedCall(partial(read_leases, history), clock)
        self.write = CombinedCall(partial(write_leases, history), clock)
        self.elections: set[str] = set()
        """The names of the triggers whose replicas have held an election. A single one has no calls to wait for."""
