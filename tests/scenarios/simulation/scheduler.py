"""Simulated threads, locks and time. One thread runs at a time, and a seeded random generator chooses it.

Each thread is a greenlet. It may be preempted whenever it acquires or releases a lock or uses a queue. Time advances only while all
threads wait.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
import queue
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet

TICK = 1e-6
"""Seconds added to each wait, so that rounding never wakes a thread before its deadline."""
MAX_STEPS = 200_000
"""The number of steps after which a thread is assumed to spin. A typical schedule has under a thousand."""


class StuckError(Exception):
    """The threads wait for each other, or one of them spins."""


def report_unraisable(unraisable) -> None:
    """Ignore the exception that unwinds the coroutines of a killed worker when they are collected."""
    if unraisable.exc_type is not GreenletExit:
        sys.__unraisablehook__(unraisable)


@dataclass(eq=False)
class Process:
    """A group of threads that are killed and frozen together. Its clocks have fixed offsets from the scheduler's time."""

    name: str
    monotonic_ahead: float = 1000.0
    wall_ahead: float = 1_700_000_000.0
    frozen_until: float = 0.0
    dead: bool = False


class Scheduler:
    """Runs the simulated threads. `switching` is the probability that a thread is preempted at each step."""

    def __init__(self, random: Random, switching: float) -> None:
        self.now = 0.0
        self.steps = 0
        self.max_steps = MAX_STEPS
        self.processes: dict[str, Process] = {}
        self.threads: list[Thread] = []
        self.current: Thread
        self._random = random.random
        self._switching = switching
        self._ready: list[Thread] = []
        self._timers: list[tuple[float, int, Thread]] = []
        self._numbers = itertools.count(1)
        self._main_greenlet = getcurrent()
        self._closed = False

    def run(self, process: Process, main: Callable[[], object]) -> None:
        """Run `main` and the threads that it starts, until it returns. Raises what any thread raises, and StuckError."""
        first = self.spawn(process, "main", main)
        while first.is_alive():
            self.current = thread = self._next()
            thread.resume(thread.greenlet.switch)

    def close(self) -> None:
        """Unwind the remaining threads, including killed threads, because a waiting greenlet is never garbage-collected."""
        self._closed = True
        for self.current in self.threads:  # noqa: B020  # each thread is current while it unwinds
            try:
                self.current.resume(self.current.greenlet.throw)
            except Exception:  # a `finally` block may fail to release its locks
                pass

    def spawn(self, process: Process, name: str, target: Callable[[], object]) -> Thread:
        thread = Thread(self, target=target, name=name)
        self.admit(thread, process)
        return thread

    def admit(self, thread: Thread, process: Process) -> None:
        thread.process, thread.ident = process, next(self._numbers)
        thread.greenlet = greenlet(thread.bootstrap, self._main_greenlet)
        self.processes[process.name] = process
        self.threads.append(thread)
        self._ready.append(thread)

    def step(self) -> None:
        """Possibly switch to another thread. Occasionally the current thread sleeps for some milliseconds, as on a busy machine."""
        if self._closed:  # called by a finalizer after the schedule has ended
            return
        self.steps += 1
        if self.steps > self.max_steps:
            self._main_greenlet.throw(StuckError(f"{self.current} spins"))
        chance = self._random()
        if chance < self._switching / 20:
            self.sleep(0.03 * self._random())
        elif chance < self._switching and self._ready:
            self._ready.append(self.current)
            self._leave_thread()

    def sleep(self, seconds: float) -> None:
        self.wait([], self.now + seconds)

    def wait(self, waiters: list[Thread], deadline: float) -> None:
        """Block the current thread in `waiters` until it is woken or the deadline passes."""
        if self._closed:
            raise GreenletExit
        thread = self.current
        waiters.append(thread)
        self._suspend(thread, deadline)
        self._leave_thread()
        waiters.remove(thread)

    def _leave_thread(self) -> None:
        self.current.greenlet = getcurrent()  # `run_on_loop` runs its function in a greenlet of its own
        self._main_greenlet.switch()

    def wake(self, waiters: list[Thread]) -> None:
        for thread in waiters:
            if thread.waiting:
                thread.waiting = 0
                self._ready.append(thread)

    def deadline(self, timeout: float | None) -> float:
        return math.inf if timeout is None or timeout < 0 else self.now + timeout

    def check_running(self) -> None:
        """Raise GreenletExit if the schedule is over, in case the thread suppressed the first GreenletExit."""
        if self._closed:
            raise GreenletExit

    def _suspend(self, thread: Thread, deadline: float) -> None:
        thread.waiting = next(self._numbers)
        if deadline < math.inf:
            heapq.heappush(self._timers, (deadline + TICK, thread.waiting, thread))

    def _next(self) -> Thread:
        ready = self._ready
        while True:
            thread = ready.pop(int(self._random() * len(ready))) if ready else self._next_due()
            if thread.process.frozen_until > self.now:
                self._suspend(thread, thread.process.frozen_until + TICK * self._random())
            elif not thread.process.dead:
                return thread

    def _next_due(self) -> Thread:
        while self._timers:
            due, number, thread = heapq.heappop(self._timers)
            if thread.waiting == number:
                self.now, thread.waiting = max(self.now, due), 0
                return thread
        raise StuckError(f"all threads wait for ever: {[thread for thread in self.threads if thread.is_alive()]}")


class Thread:
    """A substitute for `threading.Thread`. A thread belongs to the process that starts it."""

    process: Process
    greenlet: greenlet
    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None

    def __init__(
        self,
        scheduler: Scheduler,
        *,
        name: str,
        target: Callable[..., object] | None = None,
        args: tuple[Any, ...] = (),
        daemon: bool = True,
    ) -> None:
        self.name = name
        self.ident: int | None = None
        self.waiting = 0
        """The id of the thread's current wait, or 0 if it is not waiting.

        Timers of earlier waits have other ids and are ignored.
        """
        self._scheduler = scheduler
        self._target = target
        self._args = args
        self._ended = False
        self._joining: list[Thread] = []

    def __repr__(self) -> str:
        return f"{self.process.name}/{self.name.removeprefix('jmsclient-')}"

    def start(self) -> None:
        self._scheduler.admit(self, self._scheduler.current.process)
        self._scheduler.step()

    def run(self) -> None:
        self._target(*self._args)

    def resume(self, switch: Callable[[], object]) -> None:
        """Switch to this thread with its own event loop and task. asyncio keeps them per system thread, which greenlets share."""
        asyncio._set_running_loop(self.loop)
        self._swap_task()
        try:
            switch()
        finally:
            self.loop = asyncio._get_running_loop()
            self._swap_task()

    def _swap_task(self) -> None:
        if sys.version_info >= (3, 14) and self.loop is not None:  # earlier versions keep the current task by event loop
            self.task = asyncio.tasks._swap_current_task(self.loop, self.task)

    def bootstrap(self) -> None:
        self.run()
        self._ended = True
        self._scheduler.wake(self._joining)

    def is_alive(self) -> bool:
        return self.ident is not None and not self._ended

    def join(self, timeout: float | None = None) -> None:
        if self.ident is None or self is self._scheduler.current:
            raise RuntimeError(f"cannot join {self.name}: it is not started, or it is the current thread")
        if not self._ended:
            self._scheduler.wait(self._joining, self._scheduler.deadline(timeout))


class Lock:
    """A substitute for `threading.Lock`. Like the real lock, it is not fair."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._held = False
        self._waiters: list[Thread] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        scheduler = self._scheduler
        scheduler.check_running()
        scheduler.step()
        if self._held:
            deadline = scheduler.deadline(timeout if blocking else 0.0)
            while self._held:
                if scheduler.now >= deadline:
                    return False
                scheduler.wait(self._waiters, deadline)
        self._held = True
        return True

    def release(self, *_: object) -> None:
        if not self._held:
            raise RuntimeError("release unlocked lock")
        self._held = False
        if self._waiters:
            self._scheduler.wake(self._waiters)
        self._scheduler.step()

    def locked(self) -> bool:
        return self._held

    __enter__ = acquire
    __exit__ = release


class SimpleQueue:
    """A substitute for `queue.SimpleQueue`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._items: deque[Any] = deque()
        self._waiters: list[Thread] = []

    def put(self, item: object) -> None:
        self._items.append(item)
        self._scheduler.wake(self._waiters)
        self._scheduler.step()

    def get(self, timeout: float | None = None) -> Any:
        scheduler = self._scheduler
        deadline = scheduler.deadline(timeout)
        while not self._items:
            if scheduler.now >= deadline:
                raise queue.Empty
            scheduler.wait(self._waiters, deadline)
        return self._items.popleft()
