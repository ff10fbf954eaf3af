"""Runs changes to the broker, on the calling thread or on the broker's own thread.

Every change is a *step*: a call that runs under the broker's lock and never blocks. A signal handler can raise between any two
bytecodes of the main thread and leave a step half done. The main thread therefore only appends its steps to `_inbox`, which is
atomic, and the broker's thread runs them. While the inbox is not empty, all threads use it, to preserve order.

Work whose result is not needed is passed to the current lock holder (`left`). Waiting for the lock releases the GIL, so two
threads that both waited for it would switch at every step, at about 10 us per switch.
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
_MAX_STEPS_PER_LOCK = 256  # steps that the broker's thread takes under one hold of the lock


class StepFuture(SignalSafeFuture[T]):
    """What a step that someone waits for comes to. Its waiter is the thread that makes it.

    `defer_wake` is called under the broker's lock with a bell that is to be rung when that is free; None: it is rung at once."""

    __slots__ = ("_defer_wake", "_own_wakeup", "_waiter_id")

    def __init__(self, clock: Clock, defer_wake: Callable[[Wakeup], None] | None = None) -> None:
        super().__init__(clock, thread_wakeup(clock))
        self._defer_wake = defer_wake
        self._waiter_id, self._own_wakeup = get_ident(), self.wakeup

    def another(self) -> StepFuture[T]:
        """One more for the same waiter, on the same clock."""
        future: StepFuture[T] = StepFuture(self._clock, self._defer_wake)
        future.wakeup, future._waiter_id, future._own_wakeup = self.wakeup, self._waiter_id, self._own_wakeup
        return future

    def _wake(self) -> None:
        if self._waiter_id == get_ident() and self.wakeup is self._own_wakeup:
            return  # a thread looks before it waits; a loop, which has brought its own bell, makes other steps while it waits
        if self._defer_wake is None:
            self.wakeup.wake()
        else:
            self._defer_wake(self.wakeup)


def _noop() -> None:
    pass


class BrokerExecutor:
    """Runs steps under the broker's lock, and owns that lock, the inbox and the broker's thread.

    `after` is called before each release of the lock and returns the work to do outside it. The thread calls `serve` on each
    iteration, which returns the seconds until its next call or None, and calls `ended` last. `gathered` holds work submitted
    without a step, which `carry_out` runs at the start of the next step. `left` holds similar work that the lock holder or
    `drain_pending` runs at once.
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
        """Start the thread; before that no step may be given."""
        self._thread.start()

    # -- from any thread -------------------------------------------------------------------------------------------

    def runs_inline(self) -> bool:
        """Whether this thread carries out its steps itself, now."""
        thread_id = get_ident()
        return (thread_id != self._main_thread_id and not self._inbox) or thread_id == self._thread.ident

    @property
    def backlog(self) -> int:
        """Steps that were handed over and are not done."""
        return len(self._inbox)

    def post(self, step: Callable[[], object]) -> None:
        """Have `step` done; returns at once. It must not raise."""
        if self.runs_inline():
            self.perform(step)
        else:
            self._enqueue(step)

    def call(self, step: Callable[[], T], deadline: float | None = None) -> T:
        """Have `step` done and wait for what it returns or raises."""
        if self.runs_inline():
            return self.perform(step)
        return self._submit(step).wait(deadline)

    def call_in_steps(self, step: Callable[[], T], deadline: float | None = None) -> WaitSteps[T]:
        """As `ask`, for a call under `@waits`."""
        return self.perform(step) if self.runs_inline() else (yield from self._submit(step).wait_in_steps(deadline))

    def _submit(self, step: Callable[[], T]) -> SignalSafeFuture[T]:
        future: SignalSafeFuture[T] = StepFuture(self.clock)

        def run_step() -> None:
            try:
                future.set_result(step())
            except Exception as error:  # noqa: BLE001  raised again in the waiter
                future.fail(error)

        self._enqueue(run_step)
        return future

    def call_soon(self, action: Callable[[], None]) -> None:
        """Have `action` called on the broker's thread, outside the lock; returns at once."""
        self._calls.append(action)
        self.wakeup.wake()

    def perform(self, step: Callable[[], T]) -> T:
        """Make the step on this thread, which must not be the main one."""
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
        """Whoever left something, and whoever gave the lock back, calls this, so that one of the two finds the lock free."""
        while self.pending and self.lock.acquire(blocking=False):
            try:
                self._run_pending()
                deferred_work = self._after_step()
            finally:
                self.lock.release()
            if deferred_work is not None:
                deferred_work()

    def end(self) -> None:
        """Have the thread end after it served once more; what comes later is done by its caller."""
        self._ending = True
        self.wakeup.wake()

    def join(self, timeout: float | None) -> bool:
        """Wait until the thread has ended (seconds of real time)."""
        if self._thread is not threading.current_thread():
            self._thread.join(timeout)
        return not self._thread.is_alive()

    # -- inside ----------------------------------------------------------------------------------------------------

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
            wait = self._serve_safely()
            if ending:
                break
            if not self._inbox and not self._calls:
                self.wakeup.wait(wait)
        try:
            self._on_exit()
        finally:
            self.ended = True
        self._drain_inbox()

    def _serve_safely(self) -> float | None:
        """A fault while serving is told and tried again: a thread that died of it would leave everyone waiting for ever."""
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
                count = min(len(inbox), _MAX_STEPS_PER_LOCK)  # looked at first: what was left before one of these comes before it
                if self._batched or self.pending:
                    self._run_pending()
                for _ in range(count):
                    step = inbox[0]
                    try:
                        step()
                    except Exception:
                        _logger.exception("a step of the embedded broker failed")
                    inbox.popleft()  # after it is done: until then other threads' steps queue up behind it
                deferred_work = self._after_step()
            if deferred_work is not None:
                deferred_work()
            self.drain_pending()
