"""Keeps one child of `--workers` running, and restarts it with backoff when it exits (OP-6)."""

from __future__ import annotations

import logging
import random
import threading
from dataclasses import replace

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildCommand, ChildProcess
from jmsclient.supervisor.liveness import LivenessMonitor
from jmsclient.transport.failover import Backoff, ReconnectPolicy
from jmsclient.trigger.running import TriggerState
from jmsclient.worker.shutdown import KILL

RESTART_POLICY = ReconnectPolicy(initial_delay=0.5, max_delay=30.0)
CONFIG_ERROR_EXIT_CODE = 2
"""The exit code of a child with invalid settings."""
STARTUP_PERIOD = 90.0
"""Seconds after the first child's start during which the exit code `CONFIG_ERROR_EXIT_CODE` stops the whole worker.

Later, that code may have a temporary cause such as a full disk, so the child is restarted.
"""
_TRANSITIONS: dict[tuple[TriggerState, str], TriggerState] = {
    ("enabled", "suspend"): "suspended",
    ("suspended", "resume"): "enabled",
    ("disabled", "resume"): "enabled",
    ("enabled", "disable"): "disabled",
    ("suspended", "disable"): "disabled",
    ("disabled", "enable"): "enabled",
}


class ProcessSlot:
    """Manages one child process and its replacements.

    Only the supervisor's thread may call `supervise`. Any thread may read the attributes and call `remember`.
    """

    def __init__(self, number: int, command: ChildCommand, assignment: Assignment) -> None:
        self.number = number
        self.assignment = assignment
        self.child: ChildProcess | None = None
        """The current process, or None during the delay before a restart."""
        self.restarts = 0
        self._liveness: LivenessMonitor | None = None
        self._command = command
        self._backoff = Backoff(RESTART_POLICY, random.random)
        self._restart_at = self._started = 0.0
        # The lock is held while a child starts. A child therefore either starts with the assignment that `remember` has updated, or
        # is already in `child` when `remember` returns, so that the caller can forward the request to it.
        self._lock = threading.Lock()

    def supervise(self, now: float) -> None:
        """Schedule a restart if the child has exited, start a new child when the restart is due, and kill a frozen child.

        Args:
            now: The monotonic time in seconds.

        Raises:
            ConfigurationError: The first child exited because of invalid settings, which a restart cannot fix.
        """
        child = self.child
        if child is None:
            if now >= self._restart_at:
                self._start(now)
        elif child.exit_code is not None:
            self.child = None
            child.join()
            if child.exit_code == CONFIG_ERROR_EXIT_CODE and not self.restarts and now - self._started < STARTUP_PERIOD:
                raise ConfigurationError(f"process {self.number} cannot start, for the reason above; all others were stopped")
            self._schedule_restart(now, f"(pid {child.pid}) {child.exit_description}")
        elif self._liveness is not None and self._liveness.has_failed(now):
            text = f"process {self.number} (pid {child.pid}) is frozen or cannot stop: killing it"
            emit("worker", "process_frozen", text, level=logging.ERROR, process=self.number, pid=child.pid)
            child.stop(KILL)

    def remember(self, verb: str, names: list[str]) -> None:
        """Apply an operator's command to the trigger states in which later children start.

        A suspended or disabled trigger then stays that way when a crashed child is restarted.
        """
        with self._lock:
            states = self.assignment.triggers
            changed = {name: _TRANSITIONS.get((states[name], verb), states[name]) for name in names}
            self.assignment = replace(self.assignment, triggers=states | changed)

    def _start(self, now: float) -> None:
        try:
            file = self.assignment.liveness_file
            self._liveness = None if file is None else LivenessMonitor(file)
            with self._lock:
                self.child = child = ChildProcess(self._command, self.assignment.as_variables())
        except OSError as error:
            self._schedule_restart(now, f"cannot be started: {error}")
            return
        self._started = now
        self._backoff.opened(now)
        text = f"process {self.number} (pid {child.pid}) starts with {', '.join(map(display_name, self.assignment.triggers))}"
        emit("worker", "process_started", text, process=self.number, pid=child.pid)

    def _schedule_restart(self, now: float, reason: str) -> None:
        self._backoff.lost(now)
        delay = self._backoff.next()
        self._restart_at = now + delay
        self.restarts += 1
        text = f"process {self.number} {reason}; the next one starts in {delay:.1f} s"
        emit("worker", "process_ended", text, level=logging.ERROR, process=self.number, seconds=round(delay, 3))
