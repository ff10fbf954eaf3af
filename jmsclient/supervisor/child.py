"""One process that a parent has started, and the pipe by which the parent tells it to stop.

A child is a new interpreter and no fork, for the parent has threads and perhaps a store. A stop travels by the pipe and not as a
signal, because a terminal and systemd signal the child themselves, which would count one request twice. When the parent dies the
pipe ends, and the child stops (`worker.shutdown`). Must not know what the child runs. Source: rule OP-6.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from jmsclient.system.lifeline import is_readable, spawn
from jmsclient.system.signals import STOPPED_EXIT_CODES, kill_self
from jmsclient.worker.shutdown import INTERRUPTED, KILL, LIFELINE

POLL_INTERVAL = 0.1
"""Seconds between two looks at the pipe while the application is imported."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ChildCommand:
    """How a child is started."""

    arguments: tuple[str, ...] = field(repr=False)
    folder: str


class ChildProcess:
    """Runs from the moment it is made; `join` once. Raises OSError where no process can be started."""

    def __init__(self, command: ChildCommand, variables: Mapping[str, str]) -> None:
        self._process, self._lifeline = spawn(command.arguments, {**os.environ, **variables}, cwd=command.folder)
        self.pid = self._process.pid

    @property
    def exit_code(self) -> int | None:
        """None while the process runs; negative where a signal has ended it."""
        return self._process.poll()

    @property
    def exit_description(self) -> str:
        """How the process has ended, for people."""
        code = self._process.returncode
        return f"exited with code {code}" if code >= 0 else f"was killed by signal {-code} ({signal.strsignal(-code)})"

    def stop(self, requests: int) -> None:
        """Have the child do as after so many signals. Returns at once; a signal handler may call it."""
        if requests >= KILL:
            self._process.kill()
        else:
            with suppress(OSError, ValueError):  # it has ended
                self._lifeline.write(bytes([requests]))

    def join(self) -> bool:
        """Wait for the end. True where it was a clean one, or where Ctrl-C or SIGTERM came before the child had begun."""
        with self._lifeline:
            return self._process.wait() in (0, INTERRUPTED, *STOPPED_EXIT_CODES)


@contextmanager
def terminate_on_stop_request() -> Iterator[None]:
    """In a child, around the import of the application, which may never return: nobody reads the pipe yet, so the parent's
    request to stop becomes the SIGTERM that would end a single process there."""
    finished = threading.Event()

    def watch(lifeline: int) -> None:
        while not finished.wait(POLL_INTERVAL):
            if is_readable(lifeline):
                kill_self(signal.SIGTERM)
                return

    if LIFELINE in os.environ:
        threading.Thread(target=watch, args=[int(os.environ[LIFELINE])], name="jmsclient-lifeline", daemon=True).start()
    try:
        yield
    finally:
        finished.set()
