"""Runs asyncio under the scheduler, with an event loop whose selector is simulated."""

from __future__ import annotations

import asyncio
import queue
from contextlib import suppress

from tests.scenarios.simulation.scheduler import Scheduler, SimpleQueue


class EventLoop(asyncio.BaseEventLoop):
    """An event loop that supports timers and wakeups from other threads, but no sockets."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler
        self._wake_ups = SimpleQueue(scheduler)
        self._selector = self

    def time(self) -> float:
        return self._scheduler.now

    def select(self, timeout: float | None) -> None:
        self._scheduler.check_running()
        self._scheduler.step()
        with suppress(queue.Empty):
            self._wake_ups.get(timeout)

    def close(self) -> None:
        """Close the remaining tasks. Otherwise the garbage collector would close them during another schedule."""
        for task in asyncio.all_tasks(self):
            with suppress(BaseException):
                task.get_coro().close()
        super().close()

    async def shutdown_asyncgens(self) -> None:
        """Do nothing, because the number of steps would depend on which finished generators the garbage collector has freed."""

    def set_default_executor(self, executor: object) -> None:
        """Do nothing, because the simulated handlers start no threads."""

    def _write_to_self(self) -> None:
        self._wake_ups.put(None)

    def _process_events(self, events: None) -> None:
        """Do nothing, because this loop has no I/O events."""
