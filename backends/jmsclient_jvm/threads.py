"""Starts the threads that call Java, and stops them at exit.

The threads are daemons, so that a hanging client cannot block exit. But the process aborts if a thread returns from Java while the
interpreter is finalizing, so exit waits briefly for them.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from jmsclient.system.exit_hooks import at_exit

EXIT_TIMEOUT = 3.0
STARTING_EXIT_TIMEOUT = 20.0
"""The seconds that exit waits for a thread that is starting the JVM and the first client.

That step cannot be interrupted and is slow on a busy machine.
"""


class JavaThread(threading.Thread):
    """A daemon thread. `request_stop` must make `target` return soon."""

    def __init__(self, name: str, target: Callable[[], object], request_stop: Callable[[], object]) -> None:
        super().__init__(target=target, name=f"jmsclient-jvm-{name}", daemon=True)
        self.request_stop = request_stop
        self.exit_timeout = EXIT_TIMEOUT


def _stop_all() -> None:
    start = time.monotonic()
    timeout = EXIT_TIMEOUT
    while time.monotonic() < start + timeout:
        threads = [thread for thread in threading.enumerate() if isinstance(thread, JavaThread)]
        if not threads:
            return
        for thread in threads:
            timeout = max(timeout, thread.exit_timeout)
            thread.request_stop()
        time.sleep(0.005)


at_exit(_stop_all, last=True)
