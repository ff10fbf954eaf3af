"""Handles stop signals for a worker that runs as a program. Importing the library installs no signal handlers.

The first SIGTERM, SIGHUP or Ctrl-C stops the worker gracefully. It logs how many read ahead messages it must still handle, and
finally reports the outcome of the buffered messages. The second signal stops it at once with exit code 130: running messages stay
unacknowledged, and read ahead messages are discarded and logged. The third signal kills the process. A forked child exits at its
first signal.

The parent of `--workers` or `--reload` forwards its signals through a pipe. Closing that pipe requests a graceful stop (OP-6).
"""

from __future__ import annotations

import logging
import math
import os
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Self

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.deprecated import forward_deprecated_members
from jmsclient.errors import describe_error, printable
from jmsclient.system.fork import around_fork
from jmsclient.system.lifeline import VARIABLE, read_byte
from jmsclient.system.signals import HANGUP_SIGNALS, STOP_SIGNALS, block, is_unhandled, kill_self, restore_default, unblock
from jmsclient.system.stream_guard import StreamGuard
from jmsclient.worker.stop_report import summary
from jmsclient.worker.worker import Worker, run_until_stopped

INTERRUPTED = 130

GRACEFUL_STOP, KILL = 1, 3
"""The numbers of stop requests that cause a graceful stop and a kill."""
HANGUP_ECHO = 1.0
"""Seconds after a signal in which SIGHUP is the same request. A closing terminal sends two, and systemd may add one to SIGTERM."""
LIFELINE = VARIABLE
"""The environment variable that identifies the pipe from the parent process.

Each byte on the pipe is the number of stop requests that the parent has received.
"""


@forward_deprecated_members
class Signals:
    """A context manager that counts stop requests from signals and from the parent's pipe. Enter it on the main thread.

    `stop` is called with the count, in a signal handler or on another thread. It must only set flags and wake threads.
    """

    def __init__(self, stop: Callable[[int], None]) -> None:
        self._stop = stop
        self._fork_state = threading.local()
        self._received = 0
        self._received_at = -math.inf
        self._forwarded = 0

    def __enter__(self) -> Self:
        numbers = (*STOP_SIGNALS, *filter(is_unhandled, HANGUP_SIGNALS))
        self._previous_handlers = {number: signal.signal(number, self._handle) for number in numbers}
        around_fork(
            before=self._block_signals, after_in_parent=self._unblock_signals, after_in_child=self._restore_default_handlers
        )
        if lifeline := os.environ.pop(LIFELINE, None):
            threading.Thread(target=self._read_lifeline, args=[int(lifeline)], name="jmsclient-lifeline", daemon=True).start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    @property
    def requests(self) -> int:
        """The number of stop requests. A signal that reached both the parent and this process counts once."""
        return max(self._received, self._forwarded)

    def dispatch_requests(self) -> None:
        """Call `stop` if a stop was requested. Use this to repeat a request that arrived before it could take effect."""
        if self.requests:
            StreamGuard.stopping = True
            self._stop(self.requests)

    def exit_code(self, *, clean: bool) -> int:
        """Return 130 after a forced stop, 0 after a `clean` stop, and 1 otherwise."""
        return INTERRUPTED if self.requests > GRACEFUL_STOP else int(not clean)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        previous, self._received_at = self._received_at, SYSTEM_CLOCK.monotonic()
        if number in HANGUP_SIGNALS and self._received_at - previous < HANGUP_ECHO:
            return
        self._received += 1
        self.dispatch_requests()
        if self._received >= KILL:
            restore_default(number)
            kill_self(number)

    def _handled_signals(self) -> set[signal.Signals]:
        return {number for number in self._previous_handlers if signal.getsignal(number) == self._handle}

    def _block_signals(self) -> None:
        """Block the stop signals while this thread forks, because Python discards signals that a child receives just after the
        fork.
        """
        self._fork_state.blocked_signals = block(self._handled_signals())

    def _unblock_signals(self) -> None:
        unblock(self._fork_state.blocked_signals)

    def _restore_default_handlers(self) -> None:
        """Restore the default signal handlers in a forked child, such as a pool process, so that its first signal ends it."""
        for number in self._handled_signals():
            signal.signal(number, signal.SIG_DFL)
        self._unblock_signals()

    def _read_lifeline(self, lifeline: int) -> None:
        data = None
        while data != b"":
            data = read_byte(lifeline)
            self._forwarded = max(self._forwarded, GRACEFUL_STOP, *data)
            self.dispatch_requests()


def _plain_line(level: int, text: str) -> str:
    return f"jmsclient: {text}" if level >= logging.ERROR else text


def run_with_signals(worker: Worker, line_of: Callable[[int, str], str] = _plain_line) -> int:
    """Run the worker on the main thread until a signal stops it, and print the stop report on stderr at any log level.

    Errors from `Worker.run` propagate.

    Args:
        worker: The worker to run.
        line_of: Formats each line of the report from a `logging` level and a text.

    Returns:
        The exit code: 0 after a clean stop, 1 if handlers exceeded the grace period or an error occurred, and 130 after a forced
            stop.
    """

    def stop(requests: int) -> None:
        if requests < KILL:
            worker.request_stop(None if requests == GRACEFUL_STOP else 0.0)

    with Signals(stop) as signals:
        report = run_until_stopped(worker, signals.dispatch_requests)
    texts = summary(report) if line_of is _plain_line else report.lines()  # programs read the other formats, and expect every count
    lines = [line_of(logging.INFO, printable(text)) for text in texts]
    lines += [line_of(logging.ERROR, f"{type(error).__name__}: {describe_error(error)}") for error in report.errors]
    for line in lines:
        print(f"{line}\n", end="", file=sys.stderr)  # a single write, because other workers share stderr
    return signals.exit_code(clean=report.clean)
