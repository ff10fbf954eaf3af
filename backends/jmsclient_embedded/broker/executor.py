"""Runs changes to the broker, on the calling thread or on the broker's own thread.

Every change is a *step*: a call that runs under the broker's lock and never blocks. A signal handler can raise between any two
bytecodes of the main thread and leave a step half done. The main thread therefore only appends its steps to `_inbox`, which is
atomic, and the broker's thread runs them. While the inbox is not empty, all threads use it, to preserve order.

If a thread does not need the result of its work and the lock is taken, the thread adds the work to `pending`, and the lock holder
runs it. This avoids waiting for the lock, which releases the GIL: two threads that both waited would switch at every step, at about
10 us per switch.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from threading import get_ident
from typing import Any, TypeVar

from jmsclient.clock import Clock, Wakeup
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitSteps
from jmsclient.events import logger_of
from jmsclient.system.wakeup import thread_wakeup

T = TypeVar("T")
_logger = logger_of("embedded")
_RETRY_DELAY = 1.0  # seconds
_MAX_STEPS_PER_LOCK = 256  # the maximum number of steps that the broker's thread runs before it releases the lock


class StepFuture(SignalSafeFuture[T]):
    """The future for the result of a broker step. The thread that creates it is the thread that waits for it.

    `defer_wake` is called under the broker's lock, and defers the waiting thread's wakeup until the lock is released. Without
    `defer_wake`, the waiting thread is woken immediately.
    """

    __slots__ = ("_defer_wake", "_own_wakeup", "_waiter_id")

    def __init__(self, clock: Clock, defer_wake: Callable[[Wakeup], None] | None = None) -> None:
        super().__init__(clock, thread_wakeup(clock))
        self._defer_wake = defer_wake
        self._waiter_id, self._own_wakeup = get_ident(), self.wakeup

    def new_sibling(self) -> StepFuture[T]:
        """Return a new future with the same waiting thread, wakeup and clock."""
        future: StepFuture[T] = StepFuture(self._clock, self._defer_wake)
        future.wakeup, future._waiter_id, future._own_wakeup = self.wakeup, self._waiter_id, self._own_wakeup
        return future

    def _wake(self) -> None:
        if self._waiter_id == get_ident() and self.wakeup is self._own_wakeup:
            # No wakeup is needed: the waiting thread has completed the future itself, and checks the future before it blocks. An
            # event loop does need a wakeup, because it runs other steps while it waits. A loop is recognised by its replaced
            # `wakeup`.
            return
        if self._defer_wake is None:
            self.wakeup.wake()
        else:
            self._defer_wake(self.wakeup)


def _noop() -> None:
    pass


class BrokerExecutor:
    """Runs steps under the broker's lock, and owns that lock, the inbox and the broker's thread.

    Args:
        after_step: Called before each release of the lock. Returns the work to do outside the lock, or None.
        serve: Called in each iteration of the broker's thread. Returns the seconds until its next call, or None.
        on_exit: Called by the broker's thread just before it exits.
        batched: Work that was submitted without a step and can wait for the next step.
        pending: Work that was submitted without a step and must run as soon as the lock is free.
        run_pending: Runs the work in `batched` and `pending`, under the lock.
    """

    def __init__(
        self,
        clock: Clock,
        name: str,
        *,
        after_step: Callable[[], Callable[[], None] | None],
        serve: Callable[[], float | None],
        on_exit: Callable[[], None],
        batched: deque[Any] | None = None,
        pending: deque[Any] | None = None,
        run_pending: Callable[[], None] = _noop,
    ) -> None:
        self.lock = threading.Lock()
        self.pending: deque[Any] = deque() if pending is None else pending
        self._batched: deque[Any] = deque() if batched is None else batched
        self._run_pending = run_pending
        self.clock = clock
        self.wakeup = clock.wakeup()
        self._after_step = after_step
        self._serve = serve
        self._on_exit = on_exit
        self._inbox: deque[Callable[[], object]] = deque()
        self._calls: deque[Callable[[], None]] = deque()
        self._ending = False
        self.ended = False
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-embedded-{name}", daemon=True)
        self._main_thread_id = threading.main_thread().ident

    def start(self) -> None:
        """Start the broker's thread. No step may be submitted before this call."""
        self._thread.start()

    # -- from any thread -------------------------------------------------------------------------------------------

    def runs_inline(self) -> bool:
        """Return whether the calling thread may run a step itself instead of queuing it for the broker's thread."""
        thread_id = get_ident()
        return (thread_id != self._main_thread_id and not self._inbox) or thread_id == self._thread.ident

    @property
    def backlog(self) -> int:
        """The number of queued steps that have not finished."""
        return len(self._inbox)

    def post(self, step: Callable[[], object]) -> None:
        """Run or queue `step` without waiting for the broker's thread. The step must not raise."""
        if self.runs_inline():
            self.perform(step)
        else:
            self._enqueue(step)

    def call(self, step: Callable[[], T], deadline: float | None = None) -> T:
        """Run `step` under the lock and return its result, or raise its error."""
        if self.runs_inline():
            return self.perform(step)
        return self._submit(step).wait(deadline)

    def call_in_steps(self, step: Callable[[], T], deadline: float | None = None) -> WaitSteps[T]:
        """Run `step` like `call`, but as wait steps for a function decorated with `@waits`."""
        return self.perform(step) if self.runs_inline() else (yield from self._submit(step).wait_in_steps(deadline))

    def _submit(self, step: Callable[[], T]) -> SignalSafeFuture[T]:
        future: SignalSafeFuture[T] = StepFuture(self.clock)

        def run_step() -> None:
            try:
                future.set_result(step())
            except Exception as error:  # noqa: BLE001  # the waiting thread raises the error
                future.fail(error)

        self._enqueue(run_step)
        return future

    def call_soon(self, action: Callable[[], None]) -> None:
        """Schedule `action` to run on the broker's thread, outside the lock."""
        self._calls.append(action)
        self.wakeup.wake()

    def perform(self, step: Callable[[], T]) -> T:
        """Run `step` on the calling thread, which must not be the main thread."""
        deferred_work: Callable[[], None] | None = None
        try:
            with self.lock:
                if self._batched or self.pending:
                    self._run_pending()
                try:
                    return step()
                finally:
                    deferred_work = self._after_step()
        finally:
            if deferred_work is not None:
                deferred_work()
            if self.pending:
                self.drain_pending()

    def drain_pending(self) -> None:
        """Run the pending work if the lock is free.

        A thread calls this after it adds pending work, and again after each release of the lock. No work is left behind: if the
        adding thread cannot acquire the lock, the lock holder finds the work when it releases the lock.
        """
        while self.pending and self.lock.acquire(blocking=False):
            try:
                self._run_pending()
                deferred_work = self._after_step()
            finally:
                self.lock.release()
            if deferred_work is not None:
                deferred_work()

    def end(self) -> None:
        """Make the broker's thread exit after one more iteration. Later steps run on the threads that submit them."""
        self._ending = True
        self.wakeup.wake()

    def join(self, timeout: float | None) -> bool:
        """Wait up to `timeout` seconds of real time for the broker's thread to exit. Returns whether it has exited."""
        if self._thread is not threading.current_thread():
            self._thread.join(timeout)
        return not self._thread.is_alive()

    # -- internals -------------------------------------------------------------------------------------------------------

    def _enqueue(self, step: Callable[[], object]) -> None:
        self._inbox.append(step)
        if self.ended:
            self._drain_inbox()
        else:
            self.wakeup.wake()

    def _run(self) -> None:
        while True:
            ending = self._ending
            self._drain_inbox()
            while self._calls:
                self._call(self._calls.popleft())
            timeout = self._serve_safely()
            if ending:
                break
            if not self._inbox and not self._calls:
                self.wakeup.wait(timeout)
        try:
            self._on_exit()
        finally:
            self.ended = True
        self._drain_inbox()

    def _serve_safely(self) -> float | None:
        """Call `serve`, and log and retry any error. If the broker's thread died, all callers would wait forever."""
        try:
            return self._serve()
        except Exception:
            _logger.exception("the embedded broker failed to run its scheduled work and will retry")
            return _RETRY_DELAY

    def _call(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Exception:
            _logger.exception("a call of the embedded broker failed")

    def _drain_inbox(self) -> None:
        inbox = self._inbox
        while inbox:
            with self.lock:
                # Count the queued steps before running the pending work, so that no step overtakes pending work that was submitted
                # earlier.
                count = min(len(inbox), _MAX_STEPS_PER_LOCK)
                if self._batched or self.pending:
                    self._run_pending()
                for _ in range(count):
                    step = inbox[0]
                    try:
                        step()
                    except Exception:
                        _logger.exception("a step of the embedded broker failed")
                    inbox.popleft()  # remove the step only after it has run, so that steps from other threads queue up behind it
                deferred_work = self._after_step()
            if deferred_work is not None:
                deferred_work()
            self.drain_pending()
