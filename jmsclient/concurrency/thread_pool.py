"""A bounded pool of daemon threads for blocking calls, with no threads while idle.

`ThreadPoolExecutor` would block interpreter exit, for example on a pending `connect` after Ctrl-C.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable

from jmsclient.events import logger_of

MAX_THREADS = 32
"""Calls that may wait at the same time; more wait for their turn."""
IDLE_TIMEOUT = 5.0
_logger = logger_of("background")


class ThreadPool:
    """Makes calls on threads of its own, whose names begin with `name`. Thread-safe."""

    def __init__(self, name: str, max_threads: float = MAX_THREADS) -> None:
        self._name = name
        self._max_threads = max_threads
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()  # guards the three below
        self._unfinished = 0
        self._made = 0
        self._threads: set[threading.Thread] = set()

    def __len__(self) -> int:
        """How many calls run or wait for their turn."""
        return self._unfinished

    def submit(self, call: Callable[[], None]) -> None:
        """Have a call made soon, on another thread."""
        with self._lock:
            self._unfinished += 1
            if len(self._threads) < min(self._unfinished, self._max_threads):
                self._made += 1
                thread = threading.Thread(target=self._run, name=f"{self._name}-{self._made}", daemon=True)
                self._threads.add(thread)
                thread.start()
        self._queue.put(call)

    def shutdown(self, timeout: float) -> None:
        """Make what was asked for, then end the threads; one that still waits after `timeout` seconds ends when it has waited."""
        with self._lock:
            threads = list(self._threads)
        limit = time.monotonic() + timeout
        for _ in threads:
            self._queue.put(None)
        for thread in threads:
            if thread is not threading.current_thread():
                thread.join(max(0.0, limit - time.monotonic()))

    def _run(self) -> None:
        while True:
            try:
                call = self._queue.get(timeout=IDLE_TIMEOUT)
            except queue.Empty:
                call = None
            if call is None:
                if self._leave():
                    return
                continue
            try:
                call()
            except Exception:  # a call answers what it raises; this is a fault of ours, and the others go on
                _logger.exception("a call on %s failed", self._name)
            del call  # it would keep alive what it names
            with self._lock:
                self._unfinished -= 1

    def _leave(self) -> bool:
        """Whether the calls there are need this thread no more."""
        with self._lock:
            spare = self._unfinished < len(self._threads)
            if spare:
                self._threads.discard(threading.current_thread())
        return spare
