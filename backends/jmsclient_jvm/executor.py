"""Runs Java calls on daemon threads.

Application threads never call Java, because such a call cannot be interrupted or timed out.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

import jpype

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConnectionLostError, JmsClientError
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.threads import JavaThread

T = TypeVar("T")

IDLE_TIMEOUT = 20.0
"""Seconds without a task after which the thread ends."""


class SerialExecutor:
    """Runs tasks in order on one thread, which exists only while there is work. Thread-safe.

    `on_idle` is called on that thread just before the thread ends after `IDLE_TIMEOUT` seconds without a task.
    """

    def __init__(self, context: JvmContext, name: str, on_idle: Callable[[], object] | None = None) -> None:
        self._on_idle = on_idle
        self._timers: dict[Callable[[], object], float] = {}  # used only by the executor's thread
        self._context = context
        self._name = name
        self._tasks: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._lock = threading.Lock()  # guards `_thread`
        self._thread: threading.Thread | None = None
        self._turn = threading.RLock()  # held during a task, and by a thread to which `lend` has returned True
        self._lent_at = -math.inf
        self.java_thread: Any = None
        """The running thread as Java knows it."""

    @property
    def is_current(self) -> bool:
        """Whether the caller is one of this executor's tasks."""
        return self._thread is threading.current_thread()

    def lend(self, stack: ExitStack) -> bool:
        """Run no task until `stack` closes, so that the caller can use the tasks' Java objects. Return False during a task."""
        if is_lent := self._turn.acquire(blocking=False):
            stack.callback(self._turn.release)
            self._lent_at = time.monotonic()
        return is_lent

    def post(self, task: Callable[[], object]) -> None:
        """Queue a task. An exception from the task ends the connection, and no task runs after the connection has ended."""
        try:
            self._enqueue(task)
        except ConnectionLostError as error:
            self._context.lose(error)

    def post_later(self, delay: float, task: Callable[[], object]) -> None:
        """Run a task after `delay` seconds, replacing any earlier timer for the same task."""
        if self.is_current:
            self._timers[task] = time.monotonic() + delay
        else:
            self.post(partial(self.post_later, delay, task))

    def _enqueue(self, task: Callable[[], object]) -> None:
        self._context.check()
        with self._lock:
            if self._thread is None:
                self._thread = JavaThread(self._name, self._run, self.release_thread)
                try:
                    self._thread.start()
                except RuntimeError as error:  # the system's thread limit is reached, or Python 3.12 is exiting
                    self._thread = None
                    raise ConnectionLostError(f"no thread is available for the Java client: {error}") from error
            self._tasks.put(task)

    def submit(
        self,
        call: Callable[[], T],
        default: type[JmsClientError] = JmsClientError,
        schedule: Callable[[Callable[[], None]], None] | None = None,
    ) -> SignalSafeFuture[T]:
        """Queue a call and return its future.

        `default` is the error class for Java exceptions that have no specific translation. If `schedule` is given, it gets the
        task instead of the queue, and must later run it on this executor.
        """
        context = self._context
        future: SignalSafeFuture[Any] = SignalSafeFuture(context.clock)

        def run() -> None:
            try:
                future.set_result(call())
            except Exception as error:  # noqa: BLE001  # the future raises the error in the caller
                future.fail(context.diagnose(error, default))
            context.pending.discard(future)

        context.pending.add(future)
        try:
            context.check()
            (schedule or self._enqueue)(run)
        except ConnectionLostError as error:
            context.pending.discard(future)
            future.fail(error)
        return future

    def release_thread(self) -> None:
        """End the thread after the queued tasks, without waiting for the idle timeout or for delayed tasks."""
        self._tasks.put(None)

    def _run(self) -> None:
        with self._context.java_thread():
            self.java_thread = jpype.JClass("java.lang.Thread").currentThread()
            while self._run_next():
                pass

    def _run_next(self) -> bool:
        task = self._next_task()
        if task is None:
            with self._lock:
                if self._tasks.empty():
                    self._timers.clear()
                    self._thread = self.java_thread = None
                    return False
            return True
        try:
            with self._turn:
                if self._context.failure is None:
                    task()
        except Exception as error:  # noqa: BLE001  # the error is reported as the cause of the lost connection
            self._context.lose(error)
        return True

    def _next_task(self) -> Callable[[], object] | None:
        """Wait for a task. Return None if the thread may end."""
        timers = self._timers
        while True:
            timeout = min(timers.values()) - time.monotonic() if timers else IDLE_TIMEOUT
            if timeout <= 0:
                task = min(timers, key=timers.__getitem__)
                del timers[task]
                return task
            try:
                return self._tasks.get(timeout=min(timeout, IDLE_TIMEOUT))
            except Empty:
                is_idle = not timers and time.monotonic() - self._lent_at >= IDLE_TIMEOUT
                if is_idle or self._context.failure is not None:
                    self.release_thread()
                    return self._on_idle
