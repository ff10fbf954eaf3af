"""Health and metrics under `--workers`: each child tells its own on private sockets, and the parent answers for all.

Children are asked only when somebody asks the parent, and all at once. Source: rule OP-7.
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
from jmsclient.exporters.aggregation import AddedMetrics, ProcessMetrics
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildProcess
from jmsclient.supervisor.parent import Supervisor
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.web.vitals import SCRAPE_PATIENCE, Vitals
from jmsclient.worker.control_socket import ControlSocket, call

QUESTIONS = {"liveness": 0.8, "readiness": 1.5, "metrics": SCRAPE_PATIENCE}
"""What a child is asked, and the seconds that it has for the answer."""
LONGEST_SILENCE = 90.0
"""Seconds without an answer after which a child stands. It also has to import its module within them."""
LASTS = 0.1
"""Seconds for which the children's answers hold, so that strangers who ask without an end do not keep them from their work."""


@contextmanager
def telling_the_parent(vitals: Vitals, assignment: Assignment) -> Iterator[None]:
    """In a child: answer the parent's questions while the block lasts."""

    def answer(question: str, _: object) -> dict[str, Any]:
        return {"pid": os.getpid(), "text": asyncio.run(getattr(vitals, question)())}

    with ExitStack() as sockets:
        for question in QUESTIONS:
            sockets.enter_context(ControlSocket(assignment.socket(question), partial(answer, question)))
        yield


class SupervisorVitals:
    """The `Vitals` of all children. Its calls belong to one event loop, and take as long as QUESTIONS says at most."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._added = AddedMetrics()
        self._silent_since: WeakKeyDictionary[ChildProcess, float] = WeakKeyDictionary()
        self._told: WeakSet[ChildProcess] = WeakSet()
        self._liveness = CachedQuery(self._ask_liveness, max_age=LASTS)
        self._readiness = CachedQuery(self._ask_readiness, max_age=LASTS)
        self._metrics = CachedQuery(self._ask_metrics, max_age=LASTS)

    async def liveness(self) -> str:
        return await self._liveness.result(math.inf)

    async def readiness(self) -> str:
        return "stopping" if self._supervisor.stopping else await self._readiness.result(math.inf)

    async def metrics(self) -> str:
        return await self._metrics.result(math.inf)

    def _ask_liveness(self) -> str:
        answers = self._ask_all("liveness")
        standing = [slot for slot in self._supervisor.slots if self._stands(slot, answers.get(slot.number))]
        return "stands" if standing else "alive"

    def _stands(self, slot: ProcessSlot, answer: dict[str, Any] | None) -> bool:
        """A child that has died does not stand, for the parent mends that itself; nor does one that has stopped before others."""
        child, now = slot.child, time.monotonic()
        if child is None or self._supervisor.stopping:
            return False
        if answer is not None:
            self._silent_since.pop(child, None)
            return bool(answer["text"] != "alive")
        if now - self._silent_since.setdefault(child, now) <= LONGEST_SILENCE:
            return False
        if child not in self._told:
            self._told.add(child)
            text = f"process {slot.number} (pid {child.pid}) has not answered for {LONGEST_SILENCE:g} s; to replace it, use kill -9"
            emit("worker", "process_stands", text, level=logging.ERROR, process=slot.number, pid=child.pid)
        return True

    def _ask_readiness(self) -> str:
        words = [answer["text"] for answer in self._ask_all("readiness").values()]
        otherwise = "ready" if len(words) == len(self._supervisor.slots) else "starting"
        return next((word for word in words if word != "ready"), otherwise)

    def _ask_metrics(self) -> str:
        answers = {number: ProcessMetrics(**answer) for number, answer in self._ask_all("metrics").items()}
        return self._added.scraped(answers, restarts=sum(slot.restarts for slot in self._supervisor.slots)).decode()

    def _ask_all(self, question: str) -> dict[int, dict[str, Any]]:
        """The answers that come in time, by the number of the process."""
        asked = {
            slot.number: start_query(partial(call, slot.assignment.socket(question), {}, QUESTIONS[question]))
            for slot in self._supervisor.slots
        }
        answers = {}
        for number, answer in asked.items():
            with suppress(JmsClientError):  # what silence means, each question decides
                answers[number] = answer.result()
        return answers
