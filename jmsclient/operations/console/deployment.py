"""The console's data sources: one broker, the workers' histories and journal, and the directly reachable processes.

The console uses its own connection, so that a failed query cannot break a worker's connection. Everything is opened on first use.
Thread-safe.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConnectionLostError, HistoryUnavailableError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.outbox import OutboxStore
from jmsclient.history.registry import open_history, without_secrets
from jmsclient.jms.connection import Connection, core_of
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.outbox.relay import Relay
from jmsclient.worker import Worker
from jmsclient.worker.status import OperatorRequest, apply_request, status_of
from jmsclient.worker.worker import config_of, current_run

ProcessQuery = Callable[[OperatorRequest | None], tuple[list[ProcessSnapshot], list[str]]]
"""A function that sends an optional request to the reachable processes, and returns their snapshots and one error per failure."""


class Deployment:
    """The data sources for workers in other processes, which are known only from their heartbeats.

    `histories` maps display names to open histories. The caller remains responsible for closing them.
    """

    def __init__(
        self, name: str, connect: Callable[[], Connection], histories: dict[str, DocumentHistory], journal: str | None = None
    ) -> None:
        self.name = name
        self.journal = journal
        self.worker_name: str | None = None
        """The name under which the workers write to the journal, if it is known."""
        self.jndi_addresses: frozenset[str] = frozenset()
        """The addresses that the workers look up in JNDI."""
        self._connect = connect
        self._histories = histories
        self._connection_lock = threading.Lock()  # held while the connection is opened
        self._connection: Connection | None = None
        self._closed = False

    @property
    def active(self) -> bool:
        """Whether the console may use the broker now."""
        return not self._closed

    def connection(self) -> Connection:
        """Return the console's connection, and reconnect if it has failed. Raises the errors of `connect`."""
        with self._connection_lock:
            connection = self._connection
            if self.active and (connection is None or core_of(connection).failure is not None):
                self.disconnect()
                connection = self._connection = self._connect()
            if connection is None or not self.active:
                self.disconnect()
                raise ConnectionLostError("the worker has not connected to its broker, or has stopped")
            return connection

    def destination(self, address: str) -> Destination:
        """Return the destination that the workers use for an address."""
        destination = parse_destination(address)
        return replace(destination, jndi=True) if address in self.jndi_addresses else destination

    def histories(self) -> dict[str, DocumentHistory]:
        """Return the histories by display name. Raises the errors of `open_history`."""
        return self._histories

    def open_namespace(self, namespace: str) -> Iterator[DocumentHistory]:
        """Open another service's part of each store whose URL is known. The caller closes them."""
        return iter(())

    def has_history(self, trigger: str) -> bool:
        return bool(self._histories)

    def parking_histories(self) -> list[DocumentHistory]:
        """Return the histories that may have undecided messages, each store once. Raises the errors of `open_history`."""
        histories = list(self.histories().values())
        if len(histories) < 2:
            return histories
        # Two histories use the same store and namespace if they have the same oldest message.
        oldest = ((next(history.list_parked(page_size=1), None), history) for history in histories)
        return list({(parked.trigger, parked.source, parked.id): history for parked, history in oldest if parked}.values())

    def outboxes(self) -> list[OutboxStore]:
        """Return the stores that may hold unsent messages. Raises the errors of `open_history`."""
        return [history.outbox for history in self.histories().values() if history.outbox is not None]

    def local_relays(self) -> list[Relay]:
        """Return the outbox relays that run in this process."""
        return []

    def query_processes(self, request: OperatorRequest | None) -> tuple[list[ProcessSnapshot], list[str]]:
        """Send an optional request to the directly reachable processes. Return their snapshots and one error per failure.

        This base class has no such processes.
        """
        return [], []

    def disconnect(self) -> None:
        """Close the connection, which also releases an embedded broker's store."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        self._closed = True
        self.disconnect()


class WorkerDeployment(Deployment):
    """The console's data sources for a given worker, and for the other workers that share its histories.

    The worker runs in this process, or in the child processes that the function `children` queries.
    """

    def __init__(self, worker: Worker, children: ProcessQuery | None = None) -> None:
        super().__init__(worker.name, lambda: config_of(worker).connect(), {}, config_of(worker).settings()["journal"])
        self.worker_name = worker.name
        self._worker = worker
        self._children = children
        self._history_lock = threading.Lock()  # held while a history is opened
        self._opened_histories: dict[str, DocumentHistory] = {}

    @property
    def active(self) -> bool:
        return super().active and (self._children is not None or current_run(self._worker).transport is not None)

    def histories(self) -> dict[str, DocumentHistory]:
        histories: dict[str, DocumentHistory] = {}
        for declared, trigger in self._declared_histories.items():
            label = without_secrets(declared) if isinstance(declared, str) else type(declared).__name__
            running = self._worker.triggers.get(trigger)
            history = None if running is None else running.declaration.history
            histories[f"{label} of {trigger}" if label in histories else label] = history or self._open(declared)
        return histories

    def open_namespace(self, namespace: str) -> Iterator[DocumentHistory]:
        return (open_history(declared, namespace=namespace) for declared in self._declared_histories if isinstance(declared, str))

    def has_history(self, trigger: str) -> bool:
        return bool(self._declared_histories) and trigger not in self._triggers_without_history

    def outboxes(self) -> list[OutboxStore]:
        outbox = config_of(self._worker).outbox
        return super().outboxes() + ([] if outbox is None else [outbox.store])

    def local_relays(self) -> list[Relay]:
        return list(self._worker.relays.values())

    def query_processes(self, request: OperatorRequest | None) -> tuple[list[ProcessSnapshot], list[str]]:
        if self._children is not None:
            return self._children(request)
        if request is not None:
            apply_request(current_run(self._worker), request)
        return [ProcessSnapshot(status_of(current_run(self._worker)), time.time())] if self._worker.triggers else [], []

    def close(self) -> None:
        super().close()
        with self._history_lock:
            self._close_histories()

    def _close_histories(self) -> None:
        for history in self._opened_histories.values():
            history.close()

    @cached_property
    def _declared_histories(self) -> dict[str | DocumentHistory, str]:
        """Maps each declared history, as a URL or an object, to the name of a trigger that uses it."""
        return {
            arguments["history"]: name
            for name, arguments in config_of(self._worker).declared().items()
            if arguments["history"] is not None
        }

    @cached_property
    def _triggers_without_history(self) -> set[str]:
        return {name for name, arguments in config_of(self._worker).declared().items() if arguments["history"] is None}

    def _open(self, declared: str | DocumentHistory) -> DocumentHistory:
        if not isinstance(declared, str):
            return declared
        with self._history_lock:
            if self._closed:
                raise HistoryUnavailableError("the console is closed")
            if declared not in self._opened_histories:
                self._opened_histories[declared] = open_history(declared, namespace=self.name)
            return self._opened_histories[declared]
