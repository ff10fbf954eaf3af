"""Provides fork hooks, and terminates child processes that application code forks.

A child that returned from a handler would process messages a second time on its parent's connections. So the child exits at that
point, without cleanup or `atexit`: with code 0 after a return, or with code 1 and a traceback after an exception. Call application
code through `call_contained` or `await_contained`. Performance-critical code instead compares `forks.number` before and after the
call, and calls `exit_child` itself.
"""

from __future__ import annotations

import contextlib
import os
import sys
import traceback
from collections.abc import Callable, Coroutine, Generator
from types import coroutine
from typing import Any, NoReturn, Protocol, TypeVar
from weakref import WeakSet

T = TypeVar("T")


class ForkCounter:
    """Counts forks. `number` is 0 in the process that imported this module, and is one higher in each forked child."""

    __slots__ = ("number",)

    def __init__(self) -> None:
        self.number = 0
        if sys.platform != "win32":
            os.register_at_fork(after_in_child=self._count)

    def _count(self) -> None:
        self.number += 1


forks = ForkCounter()


def exit_child(error: BaseException | None = None) -> NoReturn:
    """Exit a forked child after the application code that forked it has returned or raised `error`.

    A SystemExit keeps its exit code.
    """
    code = 0 if error is None else 1
    if isinstance(error, SystemExit) and (error.code is None or isinstance(error.code, int)):
        code = (error.code or 0) & 0xFF
    elif error is not None:
        # Bypass sys.stderr. Its buffer may hold text that another of the parent's threads was writing, which would appear twice.
        with contextlib.suppress(BaseException):
            os.write(2, "".join(traceback.format_exception(error)).encode("utf-8", "backslashreplace"))
    os._exit(code)


def call_contained(call: Callable[..., T], *arguments: Any) -> T:
    """Call application code and return its result. If the call forks, exit the child when the call ends."""
    fork_count = forks.number
    try:
        result = call(*arguments)
    except BaseException as error:
        if forks.number != fork_count:
            exit_child(error)
        raise
    if forks.number != fork_count:
        exit_child()
    return result


@coroutine
def await_contained(awaitable: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Await an application coroutine and return its result. If the coroutine forks, exit the child when the coroutine ends.

    A child that suspends would return to the event loop and run the parent's other tasks, so it exits with an error instead.
    """
    fork_count = forks.number
    resume, value = awaitable.send, None
    while True:
        try:
            yielded = resume(value)
        except StopIteration as stop:
            if forks.number != fork_count:
                exit_child()
            result: T = stop.value
            return result
        except BaseException as error:
            if forks.number != fork_count:
                exit_child(error)
            raise
        if forks.number == fork_count:
            try:
                value = yield yielded
                resume = awaitable.send
            except BaseException as error:  # noqa: BLE001  # forward a cancellation to the coroutine
                resume, value = awaitable.throw, error
        if forks.number != fork_count:
            exit_child(RuntimeError("a forked child cannot await: the event loop and its tasks belong to the parent process"))


def after_fork(in_child: Callable[[], object]) -> None:
    """Call `in_child` in every child forked from now on."""
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=in_child)


def around_fork(
    *, before: Callable[[], object], after_in_parent: Callable[[], object], after_in_child: Callable[[], object]
) -> None:
    """Register callbacks that run before every later fork, and after it in the parent and in the child."""
    if sys.platform != "win32":
        os.register_at_fork(before=before, after_in_parent=after_in_parent, after_in_child=after_in_child)


class InheritedResource(Protocol):
    """An object with descriptors that a forked child must not keep open."""

    def disown(self) -> None:
        """Close the forked child's copies of the descriptors, without affecting the parent."""


_inherited_resources: WeakSet[InheritedResource] = WeakSet()


def disown_after_fork(resource: InheritedResource) -> None:
    """Call `resource.disown()` in forked children. Keeps only a weak reference."""
    _inherited_resources.add(resource)


def _disown_all() -> None:
    with contextlib.ExitStack() as stack:  # one failure must not leave the other resources open
        for resource in list(_inherited_resources):
            stack.callback(resource.disown)
        _inherited_resources.clear()


after_fork(_disown_all)
