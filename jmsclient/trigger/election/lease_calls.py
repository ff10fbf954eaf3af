"""Combines the lease calls of a worker's triggers, so that their number does not grow with the number of triggers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Container, Sequence
from functools import partial
from itertools import islice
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
        self._waiting: list[tuple[Sequence[Request], SignalSafeFuture[list[StoredLease | None]]]] = []

    def alone(self, requests: Sequence[Request]) -> list[StoredLease | None]:
        """Make a call at once, and return the stored leases. Raises HistoryUnavailableError."""
        return self._function(requests)

    def together(self, requests: Sequence[Request]) -> list[StoredLease | None]:
        """Make a call with the requests that follow within `GATHER_TIME`, and return as `alone` does."""
        result: SignalSafeFuture[list[StoredLease | None]] = SignalSafeFuture(self._clock)
        with self._lock:
            self._waiting.append((requests, result))
            is_first = len(self._waiting) == 1
        if is_first:
            self._clock.wakeup().wait(GATHER_TIME)
            self._call_for_waiting()
        return result.wait(None)

    def _call_for_waiting(self) -> None:
        with self._lock:
            waiting, self._waiting = self._waiting, []
        try:
            leases = iter(self._function([request for requests, _ in waiting for request in requests]))
        except Exception as error:  # noqa: BLE001  # each waiting thread raises it
            for _, result in waiting:
                result.fail(error)
        else:
            for requests, result in waiting:
                result.set_result(list(islice(leases, len(requests))))


class LeaseCalls:
    """One worker's reads and writes of the leases in one history. `trigger_names` are those that its application declares."""

    def __init__(self, history: DocumentHistory, clock: Clock, trigger_names: Container[str] = ()) -> None:
        self.board = history.notices
        self.trigger_names = trigger_names
        self.read = CombinedCall(partial(read_leases, history), clock)
        self.write = CombinedCall(partial(write_leases, history), clock)
        self.elections: set[str] = set()
        """The names of the triggers whose replicas have held an election. A single one has no calls to wait for."""
