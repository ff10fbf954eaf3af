"""Signals of a worker that runs as a program (the command line's, never installed by importing the library).

First SIGTERM or Ctrl-C: stop gently, having said how many messages were read ahead and are run first, then say what became of every
buffered message. Second: end the drain at once, exit code 130; what runs stays unacknowledged, what was read ahead is dropped and
named. Third: killed. A forked child ends at its first. The parent of `--workers` or `--reload` hands its signals on through a pipe,
whose end is a request to stop gently (OP-6).
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Self

from jmsclient.deprecated import forward_deprecated_members
from jmsclient.errors import describe_error, printable
from jmsclient.system.fork import around_fork
from jmsclient.system.lifeline import VARIABLE, read_byte
from jmsclient.system.signals import STOP_SIGNALS, block, kill_self, unblock
from jmsclient.worker.worker import Worker, run_until_stopped

INTERRUPTED = 130

GRACEFUL_STOP, KILL = 1, 3
"""The numbers of requests to end that mean a gentle stop, and a kill."""
LIFELINE = VARIABLE
"""The variable that names the pipe from the parent. Each byte on it is the number of requests that the parent has had."""


@forward_deprecated_members
class Signals:
    """Counts the requests to end while its block lasts, which the main thread enters. `stop` is called with their number, in a
    signal handler or on another thread: it only sets flags and rings bells."""

    def __init__(self, stop: Callable[[int], None]) -> None:
        self._stop = stop
        self._forking = threading.local()
        self._received = 0
        self._forwarded = 0

    def __enter__(self) -> Self:
        self._previous_handlers = {number: signal.signal(number, self._handle) for number in STOP_SIGNALS}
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
        """How often the process was asked to end. A signal that has reached both the parent and this process counts once."""
        return max(self._received, self._forwarded)

    def dispatch_requests(self) -> None:
        """Call `stop` if there was a request; also one that came before anybody listened."""
        if self.requests:
            self._stop(self.requests)

    def exit_code(self, *, clean: bool) -> int:
        """130 where the drain was cut short, else 0 after a `clean` stop and 1 after any other."""
        return INTERRUPTED if self.requests > GRACEFUL_STOP else int(not clean)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        self._received += 1
        self.dispatch_requests()
        if self._received >= KILL:
            signal.signal(number, signal.SIG_DFL)
            kill_self(number)

    def _handled_signals(self) -> set[signal.Signals]:
        return {number for number in self._previous_handlers if signal.getsignal(number) == self._handle}

    def _block_signals(self) -> None:
        """Signals wait while this thread forks, for Python forgets those that a new child gets in its first moments."""
        self._forking.held = block(self._handled_signals())

    def _unblock_signals(self) -> None:
        unblock(self._forking.held)

    def _restore_default_handlers(self) -> None:
        """A child that a handler forked, such as a pool's, is to end at its first signal, wherever it stands."""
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
    return f"jmsclient: {text}"


def run_with_signals(worker: Worker, line_of: Callable[[int, str], str] = _plain_line) -> int:
    """Run the worker in the main thread until a signal ends it; returns the exit code: 0 clean, 1 when the work outlasted
    the grace period, 130 when the drain was cut short. The stop's report goes to stderr, whatever the log level;
    `line_of` makes each line from a level of `logging` and a text. Raises what `Worker.run` raises."""

    def stop(requests: int) -> None:
        if requests < KILL:
            worker.request_stop(None if requests == GRACEFUL_STOP else 0.0)

    with Signals(stop) as signals:
        report = run_until_stopped(worker, signals.dispatch_requests)
    lines = [line_of(logging.INFO, printable(line)) for line in report.lines()]
    lines += [line_of(logging.ERROR, f"{type(error).__name__}: {describe_error(error)}") for error in report.errors]
    for line in lines:
        print(f"{line}\n", end="", file=sys.stderr)  # in one piece, for the other workers write there too
    return signals.exit_code(clean=report.clean)
