"""The parent process of `jmsclient run --workers` (OP-5, OP-6).

The parent holds the embedded store, restarts children that exit, and forwards signals to them. It loads the worker but never starts
it, so a crashing handler cannot take down the store.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from functools import partial
from tempfile import TemporaryDirectory
from typing import Self

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import ConfigurationError
from jmsclient.events import logger_of
from jmsclient.exporters.journal import SharedJournal
from jmsclient.jms.connection import connect
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildCommand, ChildProcess
from jmsclient.supervisor.control import forward_to_children, remember_request
from jmsclient.supervisor.plan import attach_urls, distribute_triggers
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.trigger.running import TriggerState
from jmsclient.worker import Worker
from jmsclient.worker.control_socket import ControlSocket
from jmsclient.worker.shutdown import GRACEFUL_STOP, Signals
from jmsclient.worker.worker import config_of

POLL_INTERVAL = 0.1
"""Seconds between checks of the children."""
NO_FOLDER = "no temporary folder is writable; mount one, and name it in TMPDIR"


def _private_folder(resources: ExitStack, control: str | None) -> str | None:
    """Create the folder for the children's sockets, or return None. A read-only container usually still has /dev/shm."""
    beside_control = None if control is None else os.path.dirname(os.path.abspath(control))
    for parent in (None, os.environ.get("XDG_RUNTIME_DIR"), "/dev/shm", beside_control):  # noqa: S108  # gets a private subfolder
        with suppress(OSError):
            return resources.enter_context(TemporaryDirectory(prefix="jmsclient-", dir=parent))
    return None


class Supervisor:
    """Runs a worker in several child processes.

    Enter it as a context manager, then call `run` once on the main thread. Any thread may read the attributes. Entering raises
    ConfigurationError or StoreError before any child is started.
    """

    def __init__(self, worker: Worker, command: ChildCommand) -> None:
        self.worker = worker
        self.slots: list[ProcessSlot] = []
        self.stopping = False
        self._command = command
        self._wakeup = SYSTEM_CLOCK.wakeup()
        self._resources = ExitStack()

    def __enter__(self) -> Self:
        settings = config_of(self.worker).settings()
        urls = attach_urls(self.worker)
        with ExitStack() as resources:
            if settings["journal"] is not None:  # the embedded broker emits its events in this process
                journal = SharedJournal(settings["journal"])
                journal.start()
                resources.callback(journal.stop)
            if urls:
                resources.enter_context(connect(settings["url"]))
            folder = _private_folder(resources, settings["control"])
            if folder is None:
                if settings["control"] is not None or settings["http"] is not None:
                    raise ConfigurationError(f"--workers with --http or --control: {NO_FOLDER}")
                logger_of("worker").warning("a frozen process will not be replaced: %s", NO_FOLDER)
            plan = distribute_triggers(self.worker, settings["workers"])
            declared = config_of(self.worker).declared()
            for number, names in enumerate(plan, 1):
                states: dict[str, TriggerState] = {
                    name: "enabled" if declared[name].get("enabled", True) else "disabled" for name in names
                }
                spares = [name for name in names if number > 1 and name in plan[0]]
                prefix = "" if folder is None else f"{folder}/{number}"
                assignment = Assignment(triggers=states, spares=spares, urls=urls, socket_prefix=prefix)
                self.slots.append(ProcessSlot(number, self._command, assignment))
            if folder is not None:
                resources.enter_context(
                    ControlSocket(self.slots[0].assignment.parent_socket, partial(remember_request, self.slots))
                )
            if settings["control"] is not None:
                resources.enter_context(ControlSocket(settings["control"], partial(forward_to_children, self.slots)))
            self._resources = resources.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._resources.close()

    def run(self) -> int:
        """Supervise the children until a signal has stopped them all. Return the same exit codes as `run_with_signals`.

        Raises:
            ConfigurationError: A child cannot start.
        """
        with Signals(self._stop) as signals:
            try:
                while not self.stopping:
                    for slot in self.slots:
                        slot.supervise(SYSTEM_CLOCK.monotonic())
                    self._wakeup.wait(POLL_INTERVAL)
            finally:
                # Also stop a child that was being started when the signal arrived.
                self._stop(max(GRACEFUL_STOP, signals.requests))
                clean_exits = [child.join() for child in self._children()]
        return signals.exit_code(clean=all(clean_exits))

    def _stop(self, requests: int) -> None:
        self.stopping = True
        for child in self._children():
            child.stop(requests)
        self._wakeup.wake()

    def _children(self) -> list[ChildProcess]:
        return [child for slot in self.slots if (child := slot.child) is not None]
