"""A connection's background executor: the thread that does what must not be interrupted, and what a signal handler or finalizer
only notes.

Exceptions from signal handlers strike in the main thread between any two bytecodes (IF-40). So whatever changes several things at
once (open, drain, close) runs here when the main thread asks for it, and the main thread only waits; struck while it waits, it
leaves, and the work is done all the same. Notes are appended to a deque and need no lock. Nothing here waits for application
code, for that may wait for the background executor.
"""

from __future__ import annotations

import heapq
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from jmsclient.clock import SYSTEM_CLOCK, Clock, earlier
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import RequestTimeoutError
from jmsclient.events import emit

T = TypeVar("T")
LIVENESS_CHECK_INTERVAL = 1.0
"""Seconds between two looks whether the thread still lives."""


def _run(call: Callable[[], Any], future: SignalSafeFuture[Any] | None) -> None:
    """Make one call, and tell whoever waits what came of it."""
    try:
        result = call()
    except BaseException as error:  # noqa: BLE001  told to whoever waits, or as an event
        if future is None:
            emit("background", "note_failed", f"{type(error).__name__}: {error}", level=logging.ERROR)
        else:
            future.fail(error)
    else:
        if future is not None:
            future.set_result(result)


class BackgroundExecutor:
    """See the module. Thread-safe."""

    def __init__(self, name: str, clock: Clock = SYSTEM_CLOCK) -> None:
        self._tasks: deque[tuple[Callable[[], Any], SignalSafeFuture[Any] | None]] = deque()  # with whoever waits for it
        self._scheduled: list[tuple[float, int, Callable[[], object]]] = []  # a heap, touched in the background only
        self._sequence = 0
        self._clock = clock
        self._wakeup = clock.wakeup()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-{name}-background", daemon=True)
        self._thread.start()

    def post(self, call: Callable[[], Any]) -> None:
        """Have a call made soon. From anywhere, signal handlers and finalizers included; never blocks."""
        self._tasks.append((call, None))
        self._wakeup.wake()

    def post_at(self, due: float, call: Callable[[], object]) -> None:
        """Have a call made at `due` (monotonic) or soon after; never where the background executor ends before. From anywhere;
        never blocks."""
        self.post(lambda: self._schedule(due, call))

    def _schedule(self, due: float, call: Callable[[], object]) -> None:
        self._sequence += 1
        heapq.heappush(self._scheduled, (due, self._sequence, call))

    def call(self, call: Callable[[], T], timeout: float | None = None) -> T:
        """Have it done in the background and wait for what it returns or raises. One call after the other. RequestTimeoutError
        where it is not done within `timeout` seconds (None: no limit), for others are; it is done all the same."""
        if threading.get_ident() == self._thread.ident:
            return call()
        future: SignalSafeFuture[T] = SignalSafeFuture(SYSTEM_CLOCK)
        self._tasks.append((call, future))
        self._wakeup.wake()
        deadline = SYSTEM_CLOCK.deadline(timeout)
        while not future.wait_until(earlier(deadline, SYSTEM_CLOCK.deadline(LIVENESS_CHECK_INTERVAL))):
            if not self._thread.is_alive():
                return call()  # the background executor ended in between (a closed connection): do it here
            if SYSTEM_CLOCK.remaining(deadline) == 0.0:
                raise RequestTimeoutError("an earlier request is still pending because the broker is not responding")
        return future.wait(None)

    def call_shielded(self, call: Callable[[], T]) -> T:
        """Make a call that no exception from a signal handler may strike: from the main thread by `call`, from any other at once
        and here."""
        return self.call(call) if self.on_main_thread() else call()

    def on_main_thread(self) -> bool:
        """Whether an exception from a signal handler can strike the calling thread."""
        return threading.get_ident() == threading.main_thread().ident

    def stop(self) -> None:
        """End the thread after the notes that are there; waits for it unless it is the caller."""
        self._stopping = True
        self._wakeup.wake()
        if threading.get_ident() != self._thread.ident:
            self._thread.join(5.0)

    def _run(self) -> None:
        while True:
            try:
                call, future = self._tasks.popleft()
            except IndexError:
                if self._stopping:
                    return
                self._wait_or_run_due()
                continue
            _run(call, future)
            del call, future  # it would keep alive what it names

    def _wait_or_run_due(self) -> None:
        scheduled = self._scheduled
        if not scheduled:
            self._wakeup.wait()
        elif scheduled[0][0] > (now := self._clock.monotonic()):
            self._wakeup.wait(scheduled[0][0] - now)
        else:
            _run(heapq.heappop(scheduled)[2], None)
