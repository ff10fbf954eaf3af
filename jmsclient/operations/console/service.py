"""Combines the console's views and actions, and samples the charts on a background thread (OP-9 to OP-11).

HTTP and authentication belong to `jmsclient.web`. Calls may block on a broker or a history. Thread-safe.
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
from jmsclient.operations.console.live_rows import LiveRows
from jmsclient.operations.console.messages import PAGE_SIZE, MessageViews
from jmsclient.operations.console.overview import Overview
from jmsclient.operations.console.ownership import Ownership
from jmsclient.operations.console.processes import WorkerProcesses
from jmsclient.operations.console.text import Json
from jmsclient.worker import Worker
from jmsclient.worker.worker import config_of

POLL_INTERVAL = 1.0
"""Seconds between checks whether the worker has stopped, in which case the console disconnects from the broker."""


class ConsoleService:
    """The console's views and actions for one deployment.

    `close` also closes the deployment. If `bodies` is false, message bodies are hidden.
    """

    def __init__(self, deployment: Deployment, *, bodies: bool = True) -> None:
        contents = ContentFormatter(bodies=bodies)
        processes = WorkerProcesses(deployment)
        destinations = DestinationMetrics(deployment)
        ownership = Ownership(deployment, destinations)
        letters = DeadLetterIndex(deployment, destinations, contents, ownership)
        self._deployment = deployment
        self._bodies = bodies
        self._overview = Overview(deployment, processes, destinations, letters, ownership)
        self._actions = ConsoleActions(deployment, processes, letters)
        self.messages = MessageViews(deployment, self._overview, letters, self._actions, contents, ownership)
        self.live = LiveRows(deployment, self._overview, letters, self._actions)
        self._closed = threading.Event()
        self._thread = self._start_sampler()

    @property
    def closed(self) -> bool:
        return self._closed.is_set()

    def now(self, text: str = "") -> Json:
        """Return the overview, with the destinations whose name contains `text`, and the progress of running actions."""
        # Restart the sampler thread, which does not survive a fork by the web server.
        if not self._thread.is_alive() and not self.closed:
            self._thread = self._start_sampler()
        return self._overview.now(text, self._actions.log.copy()) | {"actions": self._actions.in_progress(), "bodies": self._bodies}

    def holders(self, destination: str) -> Json:
        """Return the consumers that hold unacknowledged messages of a destination. Raises JmsClientError."""
        return {
            "items": [asdict(holder) for holder in self._deployment.connection().administration.holders(destination)[:PAGE_SIZE]]
        }

    def perform_action(self, request: ActionRequest, by: str) -> Json:
        """Perform an action on behalf of the user `by`, and expire the cached overview. See `ConsoleActions.perform`."""
        try:
            return self._actions.perform(request, by)
        finally:
            self._overview.expire()
            self.live.expire()

    def preview_drop(self, request: ActionRequest) -> Json:
        """Return the numbers of history keys that a drop concerns. See `ConsoleActions.preview_drop`."""
        return self._actions.preview_drop(request)

    def close(self) -> None:
        """Stop the sampler thread, and close the broker connection and the histories. Idempotent."""
        self._closed.set()
        self._thread.join(POLL_INTERVAL)
        self._deployment.close()

    def _start_sampler(self) -> threading.Thread:
        thread = threading.Thread(target=self._sample_periodically, name="jmsclient-console", daemon=True)
        thread.start()
        return thread

    def _sample_periodically(self) -> None:
        # Skip the first chart interval, so that short-lived workers are never sampled.
        last_interval = time.monotonic() // CHART_STEP + 1
        while not self._closed.wait(POLL_INTERVAL):
            interval = time.monotonic() // CHART_STEP
            if not self._deployment.active:
                last_interval = interval + 1
                with suppress(JmsClientError):  # the connection is discarded even if closing fails
                    self._deployment.disconnect()
            elif interval > last_interval:
                last_interval = interval
                self._overview.sample()


def create_service(worker: Worker, children: ProcessQuery | None = None, *, bodies: bool | None = None) -> ConsoleService:
    """Create the console service for a worker.

    Args:
        worker: The worker to show.
        children: Queries the worker's child processes, or is None if the worker runs in this process.
        bodies: Whether to show message bodies. Default: the setting `console_bodies`.
    """
    show_bodies = config_of(worker).settings()["console_bodies"] == "show" if bodies is None else bodies
    return ConsoleService(WorkerDeployment(worker, children), bodies=show_bodies)
