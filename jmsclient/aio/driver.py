"""Runs the steps of a waiting call (`jmsclient.concurrency.waits`) on an event loop.

The steps run in callbacks, so even cancelling every task of the loop cannot interrupt them. Rules IF-41, IF-44.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

from jmsclient.clock import Wakeup
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.concurrency.waits import WaitForWakeup, WaitSteps, on_event_loop
from jmsclient.errors import IllegalStateError

DoneCallback: TypeAlias = Callable[[Any, Exception | None], object]
"""Called on the loop with what a call returned, or with None and what it raised."""


def call_on_loop(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> None:
    """Have the loop make a call soon; from any thread. Nothing happens on a closed loop, where nobody waits any more."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *arguments)


class LoopWakeup(Wakeup):
    """Has the loop call its `listeners`, once for all rings until it comes round; without any, a ring costs the loop nothing."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.listeners: set[Callable[[], None]] = set()
        self._loop = loop
        self._scheduled = False

    def wake(self) -> None:
        if self.listeners and not self._scheduled:
            self._scheduled = True
            call_on_loop(self._loop, self._notify_listeners)

    def _notify_listeners(self) -> None:
        self._scheduled = False  # before anybody looks: whoever rings from here on is heard again
        for listener in tuple(self.listeners):
            listener()

    def wait(self, timeout: float | None = None) -> bool:
        raise IllegalStateError("a thread cannot block on an event loop's wakeup")


class SteppedCall:
    """One call. `on_done` hears how it ended, in a later turn of the loop; a step that can only block is left to `pool`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, pool: ThreadPool, steps: WaitSteps[Any], on_done: DoneCallback) -> None:
        self._loop = loop
        self._pool = pool
        self._steps = steps
        self._on_done = on_done
        self._wakeup = LoopWakeup(loop)
        self._wakeup.listeners.add(self._on_wakeup)
        self._waiting = False
        self._timer: asyncio.TimerHandle | None = None

    def resume(self, result: object = None, error: Exception | None = None) -> None:
        """Take steps until one has to wait; the last one came to `result` or `error`."""
        try:
            step = self._steps.send(result) if error is None else self._steps.throw(error)
            while step is on_event_loop or self._install_wakeup(step):
                step = self._steps.send(True)
        except StopIteration as stop:
            self._finish(stop.value, None)
        except Exception as raised:  # noqa: BLE001  raised again in the task
            self._finish(None, raised)
        else:
            self._wait(step)

    def _install_wakeup(self, step: object) -> bool:
        """Put our bell in the place of a thread's, which may have been rung already: the steps have to look again."""
        if not isinstance(step, WaitForWakeup) or step.wakeup is self._wakeup:
            return False
        step.wakeup = self._wakeup
        return True

    def _wait(self, step: Callable[[], object]) -> None:
        if isinstance(step, WaitForWakeup):
            self._waiting = True
            self._timer = None if step.timeout is None else self._loop.call_later(step.timeout, self._on_wakeup, False)
        else:
            self._pool.submit(partial(self._run_blocking, step))

    def _on_wakeup(self, woken: bool = True) -> None:
        if self._waiting:  # else the ring is a late one, for a wait that is over
            self._waiting = False
            if self._timer is not None:
                self._timer.cancel()
            self.resume(woken)

    def _run_blocking(self, step: Callable[[], object]) -> None:
        try:
            result = step()
        except Exception as error:  # noqa: BLE001  raised again in the steps
            call_on_loop(self._loop, self.resume, None, error)
        else:
            call_on_loop(self._loop, self.resume, result)

    def _finish(self, result: object, error: Exception | None) -> None:
        self._wakeup.listeners.clear()
        self._loop.call_soon(self._on_done, result, error)
