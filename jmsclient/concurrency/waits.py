"""Lets blocking calls be written once for both threads and event loops.

Such a call is a generator that yields a *step*, which is a callable, each time it has to block. Under `@waits`, the generator
becomes a normal blocking method. `as_steps(call, …)` returns the generator instead, for another such generator or for
`jmsclient.aio`.

Write `yield WaitForWakeup(holder, timeout)` in place of `holder.wakeup.wait(timeout)`, and `yield from as_steps(call, …)` for other
blocking calls. An event loop runs a call that lacks `@waits` on a thread. Methods that return `WaitSteps` (`…_in_steps`) need no
`as_steps`, which saves half a microsecond.

Coroutines are not used, because they warn "never awaited" if a signal handler raises before their first step (IF-40).
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial, wraps
from types import MethodType
from typing import Any, ParamSpec, Protocol, TypeAlias, TypeVar

from jmsclient.clock import Wakeup

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])
WaitSteps: TypeAlias = Generator[Callable[[], Any], Any, T]
"""A generator that yields the blocking steps of a call and returns the call's result."""

# Maps each blocking method to its generator. The key is the function object, so a wrapper or an override does not inherit the
# original's steps.
_steps_of: dict[object, Callable[..., WaitSteps[Any]]] = {}


class WakeupHolder(Protocol):
    """An object that callers can wait for. The thread that changes it calls `wakeup.wake()` afterwards."""

    wakeup: Wakeup


class WaitForWakeup:
    """A step that waits for the holder's wakeup. Its result is False if `timeout` seconds pass first.

    The first time, an event loop replaces the holder's wakeup with its own and returns True at once. So always check the awaited
    condition again after this step.
    """

    __slots__ = ("holder", "timeout")

    def __init__(self, holder: WakeupHolder, timeout: float | None) -> None:
        self.holder = holder
        self.timeout = timeout

    @property
    def wakeup(self) -> Wakeup:
        """The `Wakeup` that this step waits for."""
        return self.holder.wakeup

    @wakeup.setter
    def wakeup(self, wakeup: Wakeup) -> None:
        self.holder.wakeup = wakeup

    def __call__(self) -> bool:
        return self.wakeup.wait(self.timeout)


def on_event_loop() -> bool:
    """Return False when run as a step on a thread.

    An event loop does not call this step and sends True instead. So a generator can yield it to check whether it runs on an event
    loop.
    """
    return False


def run_blocking(steps: WaitSteps[T]) -> T:
    """Run all steps on the current thread and return the generator's result.

    If a signal handler raises during a step, the exception is thrown into the generator. If it raises between steps, the generator
    is closed.
    """
    try:
        step = next(steps)
        while True:
            try:
                result = step()
            except BaseException as error:  # noqa: BLE001  # the error is thrown into the generator, so that it can clean up
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except BaseException:
        steps.close()
        raise


def waits(steps: Callable[P, WaitSteps[T]]) -> Callable[P, T]:
    """Turn a generator of steps into a blocking method, and register the generator for `as_steps`."""

    @wraps(steps)
    def method(*arguments: P.args, **keywords: P.kwargs) -> T:
        return run_blocking(steps(*arguments, **keywords))

    _steps_of[method] = steps
    return method


def steps_of(method: Callable[..., object]) -> Callable[[F], F]:
    """Register the decorated generator as the steps of a plain method.

    Use this instead of `@waits` if the method has a non-blocking fast path for which a generator would be too slow.
    """

    def register(steps: F) -> F:
        _steps_of[method] = steps
        return steps

    return register


def as_steps(call: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> WaitSteps[T]:
    """Return the steps of a call without starting it. A call that has no registered steps becomes a single step."""
    if isinstance(call, MethodType) and (steps := _steps_of.get(call.__func__)) is not None:
        return steps(call.__self__, *arguments, **keywords)
    return _one_step(partial(call, *arguments, **keywords))


def _one_step(call: Callable[[], T]) -> WaitSteps[T]:
    result: T = yield call
    return result


def run_uninterrupted(executor: Callable[[Callable[[], T]], T], steps: WaitSteps[T]) -> WaitSteps[T]:
    """Run steps that a signal handler must not interrupt.

    On a thread, the steps are passed to `executor`. On an event loop, they run directly, because the loop always runs a call's
    steps to completion.
    """
    if (yield on_event_loop):
        return (yield from steps)
    return executor(partial(run_blocking, steps))
