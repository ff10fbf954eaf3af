"""A connection's background thread. It runs work that must not be interrupted, and work posted by signal handlers and finalizers.

Python runs signal handlers on the main thread, where their exceptions can interrupt almost any code (IF-40). So when the main
thread starts an operation with several steps, such as an open, drain or close, the operation runs here and the main thread only
waits. If a signal handler raises during that wait, the operation still completes.

Posting appends to a deque and needs no lock. A task must never wait for application code, because that code may itself be waiting
for the executor.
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
"""Seconds between a waiting caller's checks that the background thread is still alive."""


def _run(call: Callable[[], Any], future: SignalSafeFuture[Any] | None) -> None:
    """Run a call and pass its result or error to `future`. If there is no future, report an error by emitting an event."""
    try:
        result = call()
    except BaseException as error:  # noqa: BLE001  # the error is passed to the future, or emitted as an event
        if future is None:
            emit("background", "note_failed", f"{type(error).__name__}: {error}", level=logging.ERROR)
        else:
            future.fail(error)
    else:
        if future is not None:
            future.set_result(result)


class BackgroundExecutor:
    """Runs tasks one at a time on a daemon thread, in the order of submission. Thread-safe."""

    def __init__(self, name: str, clock: Clock = SYSTEM_CLOCK) -> None:
        # Each entry is a call and the future of its waiting caller, if any.
        self._tasks: deque[tuple[Callable[[], Any], SignalSafeFuture[Any] | None]] = deque()
        # A heap of the calls from `post_at`, ordered by due time. Only the background thread uses it.
        self._scheduled: list[tuple[float, int, Callable[[], object]]] = []
        self._sequence = 0
        self._clock = clock
        self._wakeup = clock.wakeup()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-{name}-background", daemon=True)
        self._thread.start()

    def post(self, call: Callable[[], Any]) -> None:
        """Queue a call without waiting for it. This never blocks, and is safe in signal handlers and finalizers."""
        self._tasks.append((call, None))
        self._wakeup.wake()

    def post_at(self, due: float, call: Callable[[], object]) -> None:
        """Schedule a call for the monotonic time `due`. The call is dropped if the executor stops before then.

        Like `post`, this never blocks, and is safe in signal handlers and finalizers.
        """
        self.post(lambda: self._schedule(due, call))

    def _schedule(self, due: float, call: Callable[[], object]) -> None:
        self._sequence += 1
        heapq.heappush(self._scheduled, (due, self._sequence, call))

    def call(self, call: Callable[[], T], timeout: float | None = None) -> T:
        """Run a call on the background thread after the queued tasks, and return its result or raise its exception.

        Raises:
            RequestTimeoutError: The call did not finish within `timeout` seconds. It still runs later.
        """
        if threading.get_ident() == self._thread.ident:
            return call()
        future: SignalSafeFuture[T] = SignalSafeFuture(SYSTEM_CLOCK)
        self._tasks.append((call, future))
        self._wakeup.wake()
        deadline = SYSTEM_CLOCK.deadline(timeout)
        while not future.wait_until(earlier(deadline, SYSTEM_CLOCK.deadline(LIVENESS_CHECK_INTERVAL))):
            if not self._thread.is_alive():
                return call()  # the connection closed and stopped the executor meanwhile, so run the call here
            if SYSTEM_CLOCK.remaining(deadline) == 0.0:
                raise RequestTimeoutError("an earlier request is still pending because the broker is not responding")
        return future.wait(None)

    def call_shielded(self, call: Callable[[], T]) -> T:
        """Run a call where no signal handler can interrupt it.

        The main thread passes the call to the background thread. Any other thread runs it directly.
        """
        return self.call(call) if self.on_main_thread() else call()

    def on_main_thread(self) -> bool:
        """Return whether the caller is the main thread, which is the only thread that signal handlers interrupt."""
        return threading.get_ident() == threading.main_thread().ident

    def stop(self) -> None:
        """Stop the thread after the queued tasks, and wait for it unless it is the calling thread."""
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
            del call, future  # an idle thread must not keep the call's objects alive

    def _wait_or_run_due(self) -> None:
        scheduled = self._scheduled
        if not scheduled:
            self._wakeup.wait()
        elif scheduled[0][0] > (now := self._clock.monotonic()):
            self._wakeup.wait(scheduled[0][0] - now)
        else:
            _run(heapq.heappop(scheduled)[2], None)
