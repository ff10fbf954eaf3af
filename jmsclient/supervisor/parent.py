"""The parent of `jmsclient run --workers`: it holds the store, keeps its children running, and hands signals on to them.

The parent has the worker that the module declares, and never starts it: no handler runs here, so none can take the store down
with it. Must not know of HTTP. Source: rules OP-5 and OP-6.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from tempfile import TemporaryDirectory
from typing import Self

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.exporters.journal import SharedJournal
from jmsclient.jms.connection import connect
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildCommand, ChildProcess
from jmsclient.supervisor.control import forward_to_children, remember_request
from jmsclient.supervisor.plan import attach_urls, distribute_triggers
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.worker import Worker
from jmsclient.worker.control_socket import ControlSocket
from jmsclient.worker.shutdown import GRACEFUL_STOP, Signals
from jmsclient.worker.worker import config_of

POLL_INTERVAL = 0.1
"""Seconds between two looks at the children."""


class Supervisor:
    """A context manager, inside which the main thread calls `run` once; any thread may read the attributes. Entering raises
    ConfigurationError or StoreError, before any process has been started."""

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
        with ExitStack() as opened:
            if settings["journal"] is not None:  # what an embedded broker tells, it tells in this process
                journal = SharedJournal(settings["journal"])
                journal.start()
                opened.callback(journal.stop)
            if urls:
                opened.enter_context(connect(settings["url"]))
            folder = opened.enter_context(TemporaryDirectory(prefix="jmsclient-"))
            for number, names in enumerate(distribute_triggers(self.worker, settings["workers"]), 1):
                assignment = Assignment(triggers=dict.fromkeys(names, "enabled"), urls=urls, socket_prefix=f"{folder}/{number}")
                self.slots.append(ProcessSlot(number, self._command, assignment))
            opened.enter_context(ControlSocket(self.slots[0].assignment.parent_socket, partial(remember_request, self.slots)))
            if settings["control"] is not None:
                opened.enter_context(ControlSocket(settings["control"], partial(forward_to_children, self.slots)))
            self._resources = opened.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._resources.close()

    def run(self) -> int:
        """Run until a signal has ended all children; returns the exit code as `run_with_signals` does. Raises ConfigurationError
        where a child cannot start."""
        with Signals(self._stop) as signals:
            try:
                while not self.stopping:
                    for slot in self.slots:
                        slot.supervise(SYSTEM_CLOCK.monotonic())
                    self._wakeup.wait(POLL_INTERVAL)
            finally:
                self._stop(max(GRACEFUL_STOP, signals.requests))  # also the child that was being started when the signal came
                clean = [child.join() for child in self._children()]
        return signals.exit_code(clean=all(clean))

    def _stop(self, requests: int) -> None:
        self.stopping = True
        for child in self._children():
            child.stop(requests)
        self._wakeup.wake()

    def _children(self) -> list[ChildProcess]:
        return [child for slot in self.slots if (child := slot.child) is not None]
