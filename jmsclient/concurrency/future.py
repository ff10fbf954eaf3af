"""A future that keeps working if a signal handler raises an exception during a wait.

`concurrent.futures.Future` is not used, because such an exception can break its `Condition` (IF-40) and because it cannot use a
test clock.
"""

from __future__ import annotations

from typing import Generic, TypeVar, cast

from jmsclient.clock import Clock, Wakeup
from jmsclient.concurrency.waits import WaitForWakeup, WaitSteps, as_steps, waits
from jmsclient.errors import RequestTimeoutError

T = TypeVar("T")


class SignalSafeFuture(Generic[T]):
    """A future for which one thread waits. Any thread may complete it, and only the first result counts.

    The caller may pass a `wakeup` that is also signalled for other reasons.
    """

    __slots__ = ("_clock", "_error", "_value", "done", "wakeup")

    def __init__(self, clock: Clock, wakeup: Wakeup | None = None) -> None:
        self._clock = clock
        self.wakeup = clock.wakeup() if wakeup is None else wakeup
        self._value: T | None = None
        self._error: BaseException | None = None
        self.done = False
        """Whether the future is complete. It is set last, so a thread that sees True also sees the value or the error."""

    def set_result(self, value: T | None = None) -> None:
        """Complete the future with a value, unless it is already done. Never blocks."""
        if not self.done:
            self._value = value
            self.done = True
            self._wake()

    def fail(self, error: BaseException) -> None:
        """Complete the future with an error, which `wait` raises."""
        if not self.done:
            self._error = error
            self.set_result()

    def _wake(self) -> None:
        self.wakeup.wake()

    @waits
    def wait_until(self, deadline: float | None) -> WaitSteps[bool]:
        """Wait until the future is done or the monotonic `deadline` passes, and return whether it is done."""
        while not self.done:
            if not (yield WaitForWakeup(self, self._clock.remaining(deadline))) and not self.done:
                return False
        return True

    def wait(self, deadline: float | None, description: str = "") -> T:
        """Wait for the result and return it, or raise the future's error.

        Raises RequestTimeoutError at the deadline. `description` names the request in that error.
        """
        if not self.done:
            self.wait_until(deadline)
        return self._result(description)

    def wait_in_steps(self, deadline: float | None, description: str = "") -> WaitSteps[T]:
        """Yield the steps of `wait`, for use inside a `@waits` generator."""
        if not self.done:
            yield from as_steps(self.wait_until, deadline)
        return self._result(description)

    def _result(self, description: str) -> T:
        if not self.done:
            raise RequestTimeoutError(f"the broker did not answer in time: {description}")
        if self._error is not None:
            raise self._error
        return cast(T, self._value)
