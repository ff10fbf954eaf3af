"""The wait for one change of a ledger. A `concurrent.futures.Future` would cost more than the change itself."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from contextlib import suppress

from jmsclient.history.steps import Ledger


class Write:
    """The outcome of a change, which cannot be cancelled. One thread or task may wait for it."""

    __slots__ = ("_future", "_gate", "outcome")

    def __init__(self, outcome: Ledger | BaseException | None = None) -> None:
        self.outcome = outcome
        """The resulting ledger or the error. The writer sets it, and then calls `wake`."""
        # A waiter sets one of these before it checks the outcome, so that no wakeup is lost.
        self._gate: threading.Lock | None = None
        self._future: asyncio.Future[None] | None = None

    def done(self) -> bool:
        return self.outcome is not None

    def result(self) -> Ledger:
        """Return the ledger of a write that has ended, or raise its error."""
        if isinstance(self.outcome, BaseException):
            raise self.outcome
        assert self.outcome is not None
        return self.outcome

    def wait(self, timeout: float) -> bool:
        """Wait for up to `timeout` seconds, and return whether the write has ended."""
        gate = threading.Lock()
        gate.acquire()
        self._gate = gate
        return self.outcome is not None or gate.acquire(timeout=timeout) or self.outcome is not None

    def future(self) -> asyncio.Future[None]:
        """Return a future of the running loop that ends with the write."""
        future = self._future = asyncio.get_running_loop().create_future()
        if self.outcome is not None:
            future.set_result(None)
        return future

    @staticmethod
    def wake(writes: Iterable[Write]) -> None:
        """Wake the waiters of writes that have ended. The tasks of an event loop share one callback."""
        futures: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        for write in writes:
            if (future := write._future) is not None:
                futures.setdefault(future.get_loop(), []).append(future)
            elif (gate := write._gate) is not None:
                gate.release()
        for loop, group in futures.items():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_resolve, group)


def _resolve(futures: list[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
