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
_PAUSE_AFTER_FAULT = 1.0  # seconds
_STEPS_A_TURN = 256  # steps that the broker's thread takes under one hold of the lock


class StepAnswer(SignalSafeFuture[T]):
    """What a step that someone waits for comes to. Its waiter is the thread that makes it.

    `defer_wake` is called under the broker's lock with a bell that is to be rung when that is free; None: it is rung at once."""

    __slots__ = ("_defer_wake", "_own", "_waiter")

    def __init__(self, clock: Clock, defer_wake: Callable[[Wakeup], None] | None = None) -> None:
        super().__init__(clock, thread_wakeup(clock))
        self._defer_wake = defer_wake
        self._waiter, self._own = get_ident(), self.wakeup

    def another(self) -> StepAnswer[T]:
        """One more for the same waiter, on the same clock."""
        made: StepAnswer[T] = StepAnswer(self._clock, self._defer_wake)
        made.wakeup, made._waiter, made._own = self.wakeup, self._waiter, self._own
        return made

    def _wake(self) -> None:
        if self._waiter == get_ident() and self.wakeup is self._own:
            return  # a thread looks before it waits; a loop, which has brought its own bell, makes other steps while it waits
        if self._defer_wake is None:
            self.wakeup.wake()
        else:
            self._defer_wake(self.wakeup)


def _nothing() -> None:
    pass


class BrokerExecutor:
    """Runs steps under the broker's lock, and owns that lock, the inbox and the broker's thread.

    `after` is called before each release of the lock and returns the work to do outside it. The thread calls `serve` on each
    iteration, which returns the seconds until its next call or None, and calls `ended` last. `gathered` holds work submitted
    without a step, which `carry_out` runs at the start of the next step. `left` holds similar work that the lock holder or
    `carry_out_left` runs at once.
    """

    def __init__(
        self,
        clock: Clock,
        name: str,
        *,
        after: Callable[[], Callable[[], None] | None],
        serve: Callable[[], float | None],
        ended: Callable[[], None],
        gathered: deque[Any] | None = None,
        left: deque[Any] | None = None,
        carry_out: Callable[[], None] = _nothing,
    ) -> None:
        self.lock = threading.Lock()
        self.left: deque[Any] = deque() if left is None else left
        self._gathered: deque[Any] = deque() if gathered is None else gathered
        self._carry_out = carry_out
        self.clock = clock
        self.wakeup = clock.wakeup()
        self._after = after
        self._serve = serve
        self._last = ended
        self._inbox: deque[Callable[[], object]] = deque()
        self._calls: deque[Callable[[], None]] = deque()
        self._ending = False
        self.ended = False
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-embedded-{name}", daemon=True)
        self._main = threading.main_thread().ident

    def start(self) -> None:
        """Start the thread; before that no step may be given."""
        self._thread.start()

    # -- from any thread -------------------------------------------------------------------------------------------

    def by_caller(self) -> bool:
        """Whether this thread carries out its steps itself, now."""
        me = get_ident()
        return (me != self._main and not self._inbox) or me == self._thread.ident

    @property
    def backlog(self) -> int:
        """Steps that were handed over and are not done."""
        return len(self._inbox)

    def tell(self, step: Callable[[], object]) -> None:
        """Have `step` done; returns at once. It must not raise."""
        if self.by_caller():
            self.perform(step)
        else:
            self._hand_over(step)

    def ask(self, step: Callable[[], T], deadline: float | None = None) -> T:
        """Have `step` done and wait for what it returns or raises."""
        if self.by_caller():
            return self.perform(step)
        return self._asked(step).wait(deadline)

    def ask_in_steps(self, step: Callable[[], T], deadline: float | None = None) -> WaitSteps[T]:
        """As `ask`, for a call under `@waits`."""
        return self.perform(step) if self.by_caller() else (yield from self._asked(step).wait_in_steps(deadline))

    def _asked(self, step: Callable[[], T]) -> SignalSafeFuture[T]:
        answer: SignalSafeFuture[T] = StepAnswer(self.clock)

        def answered() -> None:
            try:
                answer.set_result(step())
            except Exception as error:  # noqa: BLE001  raised again in the waiter
                answer.fail(error)

        self._hand_over(answered)
        return answer

    def call(self, action: Callable[[], None]) -> None:
        """Have `action` called on the broker's thread, outside the lock; returns at once."""
        self._calls.append(action)
        self.wakeup.wake()

    def perform(self, step: Callable[[], T]) -> T:
        """Make the step on this thread, which must not be the main one."""
        rest: Callable[[], None] | None = None
        try:
            with self.lock:
                if self._gathered or self.left:
                    self._carry_out()
                try:
                    return step()
                finally:
                    rest = self._after()
        finally:
            if rest is not None:
                rest()
            if self.left:
                self.carry_out_left()

    def carry_out_left(self) -> None:
        """Whoever left something, and whoever gave the lock back, calls this, so that one of the two finds the lock free."""
        while self.left and self.lock.acquire(blocking=False):
            try:
                self._carry_out()
                rest = self._after()
            finally:
                self.lock.release()
            if rest is not None:
                rest()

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

    def _hand_over(self, step: Callable[[], object]) -> None:
        self._inbox.append(step)
        if self.ended:
            self._empty_inbox()
        else:
            self.wakeup.wake()

    def _run(self) -> None:
        while True:
            ending = self._ending
            self._empty_inbox()
            while self._calls:
                self._call(self._calls.popleft())
            wait = self._served()
            if ending:
                break
            if not self._inbox and not self._calls:
                self.wakeup.wait(wait)
        try:
            self._last()
        finally:
            self.ended = True
        self._empty_inbox()

    def _served(self) -> float | None:
        """A fault while serving is told and tried again: a thread that died of it would leave everyone waiting for ever."""
        try:
            return self._serve()
        except Exception:
            _logger.exception("the embedded broker failed to run its scheduled work and will retry")
            return _PAUSE_AFTER_FAULT

    def _call(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Exception:
            _logger.exception("a call of the embedded broker failed")

    def _empty_inbox(self) -> None:
        inbox = self._inbox
        while inbox:
            with self.lock:
                count = min(len(inbox), _STEPS_A_TURN)  # looked at first: what was left before one of these comes before it
                if self._gathered or self.left:
                    self._carry_out()
                for _ in range(count):
                    step = inbox[0]
                    try:
                        step()
                    except Exception:
                        _logger.exception("a step of the embedded broker failed")
                    inbox.popleft()  # after it is done: until then other threads' steps queue up behind it
                rest = self._after()
            if rest is not None:
                rest()
            self.carry_out_left()
