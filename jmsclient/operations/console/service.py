"""The console of one deployment: its views, its acts, and the one thread that keeps the charts while nobody looks.

Must not know HTTP, nor who may ask. Thread-safe; calls may wait for a broker or a history. Source: rules OP-9 to OP-11.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from dataclasses import asdict

from jmsclient.errors import JmsClientError
from jmsclient.operations.console.actions import ActionRequest, ConsoleActions
from jmsclient.operations.console.contents import ContentFormatter
from jmsclient.operations.console.dead_letter_index import DeadLetterIndex
from jmsclient.operations.console.deployment import Deployment, ProcessQuery, WorkerDeployment
from jmsclient.operations.console.destinations import CHART_STEP, DestinationMetrics
from jmsclient.operations.console.messages import PAGE_SIZE, MessageViews
from jmsclient.operations.console.overview import Overview
from jmsclient.operations.console.processes import WorkerProcesses
from jmsclient.operations.console.text import Json
from jmsclient.worker import Worker
from jmsclient.worker.worker import config_of

POLL_INTERVAL = 1.0
"""Seconds after which the console of a worker that has stopped lets go of the broker."""


class ConsoleService:
    """Owns the deployment that it is given, until `close`. Without `bodies` it shows none."""

    def __init__(self, deployment: Deployment, *, bodies: bool = True) -> None:
        contents, processes, destinations = (
            ContentFormatter(bodies=bodies),
            WorkerProcesses(deployment),
            DestinationMetrics(deployment),
        )
        letters = DeadLetterIndex(deployment, destinations, contents)
        self._deployment = deployment
        self._overview = Overview(deployment, processes, destinations, letters)
        self._actions = ConsoleActions(deployment, processes, letters)
        self.messages = MessageViews(deployment, self._overview, letters, self._actions, contents)
        self._closed = threading.Event()
        self._thread = self._start_sampler()

    @property
    def closed(self) -> bool:
        return self._closed.is_set()

    def now(self, text: str = "") -> Json:
        """The first view, with the destinations that have `text` in their name."""
        if not self._thread.is_alive() and not self.closed:  # a web server has forked since the console was made
            self._thread = self._start_sampler()
        return self._overview.now(text, self._actions.log.copy())

    def holders(self, destination: str) -> Json:
        """Who holds messages of a destination and has not settled them. Raises JmsClientError."""
        return {
            "items": [asdict(holder) for holder in self._deployment.connection().administration.holders(destination)[:PAGE_SIZE]]
        }

    def perform_action(self, request: ActionRequest, by: str) -> Json:
        """See `ConsoleActions.perform`."""
        try:
            return self._actions.perform(request, by)
        finally:
            self._overview.expire()

    def close(self) -> None:
        """Let go of the broker and the histories. Idempotent."""
        self._closed.set()
        self._thread.join(POLL_INTERVAL)
        self._deployment.close()

    def _start_sampler(self) -> threading.Thread:
        thread = threading.Thread(target=self._sample_periodically, name="jmsclient-console", daemon=True)
        thread.start()
        return thread

    def _sample_periodically(self) -> None:
        sampled = time.monotonic() // CHART_STEP + 1  # so a worker that lives for a moment is not sampled at all
        while not self._closed.wait(POLL_INTERVAL):
            point = time.monotonic() // CHART_STEP
            if not self._deployment.active:
                sampled = point + 1
                with suppress(JmsClientError):  # the connection is gone either way
                    self._deployment.disconnect()
            elif point > sampled:
                sampled = point
                self._overview.sample()


def create_service(worker: Worker, children: ProcessQuery | None = None, *, bodies: bool | None = None) -> ConsoleService:
    """The console of a worker that runs in this process or in `children`. `bodies` None: as its settings say."""
    show_bodies = config_of(worker).settings()["console_bodies"] == "show" if bodies is None else bodies
    return ConsoleService(WorkerDeployment(worker, children), bodies=show_bodies)
