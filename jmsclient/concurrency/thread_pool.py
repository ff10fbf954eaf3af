"""A bounded pool of daemon threads for blocking calls, with no threads while idle.

`ThreadPoolExecutor` would block interpreter exit, for example on a pending `connect` after Ctrl-C.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable

from jmsclient.clock import monotonic
from jmsclient.events import logger_of

MAX_THREADS = 32
"""The default limit on concurrent calls. Further calls are queued."""
IDLE_TIMEOUT = 5.0
_logger = logger_of("background")


class ThreadPool:
    """Runs calls on daemon threads whose names begin with `name`. Thread-safe."""

    def __init__(self, name: str, max_threads: float = MAX_THREADS, *, idle_timeout: float | None = None) -> None:
        self._name = name
        self._max_threads = max_threads
        self._idle_timeout = idle_timeout
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()  # guards the next three attributes
        self._unfinished_calls = 0
        self._threads_started = 0
        self._threads: list[threading.Thread] = []

    def __len__(self) -> int:
        """Return the number of running and queued calls."""
        return self._unfinished_calls

    def submit(self, call: Callable[[], None]) -> None:
        """Queue `call` to run on a pool thread, and start a thread if none is free."""
        with self._lock:
            self._unfinished_calls += 1
            if len(self._threads) < min(self._unfinished_calls, self._max_threads):
                self._threads_started += 1
                thread = threading.Thread(target=self._run, name=f"{self._name}-{self._threads_started}", daemon=True)
                self._threads.append(thread)
                thread.start()
        self._queue.put(call)

    def shutdown(self, timeout: float) -> None:
        """Let the threads finish the queued calls and exit, and wait up to `timeout` seconds for them.

        A thread that is still busy after the timeout exits when its work is done.
        """
        with self._lock:
            threads = list(self._threads)
        deadline = monotonic() + timeout
        for _ in threads:
            self._queue.put(None)
        for thread in threads:
            if thread is not threading.current_thread():
                thread.join(max(0.0, deadline - monotonic()))

    def _run(self) -> None:
        while True:
            try:
                call = self._queue.get(timeout=self._idle_timeout or IDLE_TIMEOUT)
            except queue.Empty:
                call = None
            if call is None:
                if self._retire_if_spare():
                    return
                continue
            try:
                call()
            # Calls handle their own errors, so this is a bug in the library. Keep the thread alive for later calls.
            except Exception:
                _logger.exception("a call on %s failed", self._name)
            del call  # an idle thread must not keep the call's objects alive
            with self._lock:
                self._unfinished_calls -= 1

    def _retire_if_spare(self) -> bool:
        """Remove the current thread from the pool if there are more threads than unfinished calls.

        Return whether it was removed.
        """
        with self._lock:
            spare = self._unfinished_calls < len(self._threads)
            if spare:
                self._threads.remove(threading.current_thread())
        return spare
