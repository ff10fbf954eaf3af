"""Health checks and metrics for `--workers`: the parent queries its children and combines their responses (OP-7).

Each child responds on private sockets. The children are queried concurrently, and only when the parent receives a request.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from jmsclient.concurrency.queries import CachedQuery, start_query
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.exporters.aggregation import MetricsAggregator, ProcessMetrics
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildProcess
from jmsclient.supervisor.parent import Supervisor
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.web.health_source import SCRAPE_TIMEOUT, HealthSource
from jmsclient.worker.control_socket import ControlSocket, call

QUERY_TIMEOUTS = {"liveness": 0.8, "readiness": 1.5, "metrics": SCRAPE_TIMEOUT}
"""Maps each kind of query to the seconds that a child has to respond."""
UNRESPONSIVE_TIMEOUT = 90.0
"""Seconds without a response after which a child counts as stuck. This includes the time to import the application."""
CACHE_TTL = 0.1
"""Seconds to cache the children's responses, so that a flood of unauthenticated requests cannot overload the children."""


@contextmanager
def serve_health_to_parent(health_source: HealthSource, assignment: Assignment) -> Iterator[None]:
    """Respond to the parent's health and metrics queries until the block ends. Runs in a child."""

    def respond(query: str, _: object) -> dict[str, Any]:
        return {"pid": os.getpid(), "text": asyncio.run(getattr(health_source, query)())}

    with ExitStack() as sockets:
        for query in QUERY_TIMEOUTS:
            sockets.enter_context(ControlSocket(assignment.socket(query), partial(respond, query)))
        yield


class SupervisorHealthSource:
    """The combined `HealthSource` of all children. Use it on a single event loop. `QUERY_TIMEOUTS` limits each call."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._combined_metrics = MetricsAggregator()
        self._unresponsive_since: WeakKeyDictionary[ChildProcess, float] = WeakKeyDictionary()
        self._children_reported_stuck: WeakSet[ChildProcess] = WeakSet()
        self._liveness = CachedQuery(self._query_liveness, max_age=CACHE_TTL)
        self._readiness = CachedQuery(self._query_readiness, max_age=CACHE_TTL)
        self._metrics = CachedQuery(self._query_metrics, max_age=CACHE_TTL)

    async def liveness(self) -> str:
        return await self._liveness.result(math.inf)

    async def readiness(self) -> str:
        return "stopping" if self._supervisor.stopping else await self._readiness.result(math.inf)

    async def metrics(self) -> str:
        return await self._metrics.result(math.inf)

    def _query_liveness(self) -> str:
        responses = self._query_children("liveness")
        stuck = [slot for slot in self._supervisor.slots if self._is_stuck(slot, responses.get(slot.number))]
        return "stands" if stuck else "alive"

    def _is_stuck(self, slot: ProcessSlot, response: dict[str, Any] | None) -> bool:
        """Return whether the slot's child reports that it is stuck, or has been unresponsive for too long.

        A dead child is not stuck, because the parent restarts it. No child counts as stuck during shutdown.
        """
        child = slot.child
        now = time.monotonic()
        if child is None or self._supervisor.stopping:
            return False
        if response is not None:
            self._unresponsive_since.pop(child, None)
            return bool(response["text"] != "alive")
        if now - self._unresponsive_since.setdefault(child, now) <= UNRESPONSIVE_TIMEOUT:
            return False
        if child not in self._children_reported_stuck:
            self._children_reported_stuck.add(child)
            process = f"process {slot.number} (pid {child.pid})"
            text = f"{process} has not answered for {UNRESPONSIVE_TIMEOUT:g} s; to replace it, use kill -9"
            emit("worker", "process_stands", text, level=logging.ERROR, process=slot.number, pid=child.pid)
        return True

    def _query_readiness(self) -> str:
        statuses = [response["text"] for response in self._query_children("readiness").values()]
        default = "ready" if len(statuses) == len(self._supervisor.slots) else "starting"
        return next((status for status in statuses if status != "ready"), default)

    def _query_metrics(self) -> str:
        responses = {number: ProcessMetrics(**response) for number, response in self._query_children("metrics").items()}
        return self._combined_metrics.aggregate(responses, restarts=sum(slot.restarts for slot in self._supervisor.slots)).decode()

    def _query_children(self, query: str) -> dict[int, dict[str, Any]]:
        """Query all children, and return the responses that arrive in time by process number."""
        futures = {
            slot.number: start_query(partial(call, slot.assignment.socket(query), {}, QUERY_TIMEOUTS[query]))
            for slot in self._supervisor.slots
        }
        responses = {}
        for number, future in futures.items():
            with suppress(JmsClientError):  # the caller decides how to treat a missing response
                responses[number] = future.result()
        return responses
