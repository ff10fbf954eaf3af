"""Runs asyncio under the scheduler, with an event loop whose selector is simulated and a single-threaded executor."""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from tests.scenarios.simulation.scheduler import Scheduler, SimpleQueue, Thread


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

    def _write_to_self(self) -> None:
        self._wake_ups.put(None)

    def _process_events(self, events: None) -> None:
        """Do nothing, because this loop has no I/O events."""


class Executor:
    """A substitute for a `ThreadPoolExecutor` with one thread."""

    def __init__(self, scheduler: Scheduler, max_workers: int, thread_name_prefix: str) -> None:
        assert max_workers == 1
        self._calls = SimpleQueue(scheduler)
        self._thread = Thread(scheduler, target=self._serve, name=thread_name_prefix)
        self._shut = False

    def submit(self, call: Callable[..., Any], *arguments: object) -> Future[Any]:
        if self._shut:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future: Future[Any] = Future()
        self._calls.put((future, call, arguments))
        if self._thread.ident is None:
            self._thread.start()
        return future

    def shutdown(self, wait: bool) -> None:
        assert not wait
        self._shut = True
        self._calls.put(None)

    def _serve(self) -> None:
        for future, call, arguments in iter(self._calls.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call(*arguments))
                except Exception as error:
                    future.set_exception(error)
