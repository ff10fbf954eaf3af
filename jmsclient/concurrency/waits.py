"""Blocking calls, written once for threads and event loops.

A generator under `@waits` blocks when called normally. `as_steps(call, …)` returns its steps instead, for another such generator
or for `jmsclient.aio`. Write `yield WaitForWakeup(holder, timeout)` for `holder.wakeup.wait(timeout)`, and
`yield from as_steps(call, …)` for other blocking calls. An event loop runs a call without `@waits` on a thread.
Methods that return `WaitSteps` (`…_in_steps`) need no `as_steps`, which saves half a microsecond.

Coroutines would warn "never awaited" if a signal handler raised before their first step (IF-40).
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
"""The steps of a call that waits and then returns a T."""

_steps_of: dict[object, Callable[..., WaitSteps[Any]]] = {}  # by the function: one that wraps or overrides it has none


class WakeupHolder(Protocol):
    """An object that callers can wait for. The thread that changes it calls `wakeup.wake()` afterwards."""

    wakeup: Wakeup


class WaitForWakeup:
    """The step that waits for a bell, for `timeout` seconds at most (None: for ever); False comes back where they have passed.

    A loop first puts a bell of its own into the holder and says True at once. So always look again whether the wait is over."""

    __slots__ = ("holder", "timeout")

    def __init__(self, holder: WakeupHolder, timeout: float | None) -> None:
        self.holder = holder
        self.timeout = timeout

    @property
    def wakeup(self) -> Wakeup:
        """The holder's wakeup."""
        return self.holder.wakeup

    @wakeup.setter
    def wakeup(self, wakeup: Wakeup) -> None:
        self.holder.wakeup = wakeup

    def __call__(self) -> bool:
        return self.wakeup.wait(self.timeout)


def on_event_loop() -> bool:
    """The step that asks who takes the steps: a thread calls it, and a loop says True instead."""
    return False


def run_blocking(steps: WaitSteps[T]) -> T:
    """Take all steps on this thread. An exception from a signal handler is raised where they wait, or else closes them."""
    try:
        step = next(steps)
        while True:
            try:
                result = step()
            except BaseException as error:  # noqa: BLE001  the steps know what to leave behind
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except BaseException:
        steps.close()
        raise


def waits(steps: Callable[P, WaitSteps[T]]) -> Callable[P, T]:
    """Make a method of a generator; see the module."""

    @wraps(steps)
    def method(*arguments: P.args, **named: P.kwargs) -> T:
        return run_blocking(steps(*arguments, **named))

    _steps_of[method] = steps
    return method


def steps_of(method: Callable[..., object]) -> Callable[[F], F]:
    """Name the steps of a plain method, which has a way without any wait that is too hot for a generator."""

    def register(steps: F) -> F:
        _steps_of[method] = steps
        return steps

    return register


def as_steps(call: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> WaitSteps[T]:
    """The steps of a call; nothing happens before the first is taken."""
    if isinstance(call, MethodType) and (steps := _steps_of.get(call.__func__)) is not None:
        return steps(call.__self__, *arguments, **named)
    return _one_step(partial(call, *arguments, **named))


def _one_step(call: Callable[[], T]) -> WaitSteps[T]:
    result: T = yield call
    return result


def run_uninterrupted(executor: Callable[[Callable[[], T]], T], steps: WaitSteps[T]) -> WaitSteps[T]:
    """Steps that nothing may interrupt: a thread leaves them to `executor`, and a loop takes them itself, always to their end."""
    if (yield on_event_loop):
        return (yield from steps)
    return executor(partial(run_blocking, steps))
