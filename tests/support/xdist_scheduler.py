"""Which test runs in which process, where pytest-xdist runs several: a file stays together, and so do the tests of one real broker.

So a broker is started once as a rule, for most are a virtual machine. Redis and PostgreSQL are there in a second, and each process
has its own.

A process that dies, as the one of a test that had to be ended does (`ending.py`), is one failed test: another process goes on
behind it. What pytest-xdist itself does then would run that test again and again, and may wait for ever for tests that nobody has.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from xdist.scheduler.loadfile import LoadFileScheduling
from xdist.scheduler.protocol import Scheduling
from xdist.workermanage import WorkerController

BROKERS = {"RabbitMQ": re.compile("(?i)rabbitmq"), "Broker-J and Classic": re.compile("(?i)broker[-_]?j|classic")}
"""The groups beside that of Artemis. Their tests mostly wait, so the three run side by side."""


class BrokersTogether(LoadFileScheduling):
    """By file, but the files with a test that needs a broker are shared out by the broker that a test's id names."""

    def __init__(self, config: pytest.Config, log: object = None) -> None:
        super().__init__(config, log)  # type: ignore[arg-type]
        self._with_brokers: dict[str, bool] = {}
        self._root = config.rootpath
        self._apart = "not real" not in config.option.markexpr  # else no test of this run needs a server

    def remove_node(self, node: WorkerController) -> str | None:
        """Forget a process, and return the test that it died of; its other tests go to whoever is free."""
        left = {scope: unit for scope, tests in self.assigned_work.pop(node).items() if (unit := _not_run(tests))}
        if not left:
            return None
        died_of = next(iter(next(iter(left.values()))))
        self.workqueue.update({scope: unit for scope, tests in left.items() if (unit := _not_run(tests, without=died_of))})
        for other in self.assigned_work:
            self._reschedule(other)
        return died_of

    def _reschedule(self, node: WorkerController) -> None:
        """Give a process work until it has two tests: it begins one only when it knows of the next, or that there is none."""
        if node not in self.registered_collections:
            return  # it has yet to say what there is
        super()._reschedule(node)
        while self.workqueue and not node.shutting_down and self._pending_of(self.assigned_work[node]) < 2:
            self._assign_work_unit(node)

    def _split_scope(self, nodeid: str) -> str:
        path = nodeid.split("::", 1)[0]
        if path not in self._with_brokers:
            self._with_brokers[path] = self._apart and self._needs_a_broker(path)
        if not self._with_brokers[path]:
            return path
        return next((group for group, named in BROKERS.items() if named.search(nodeid)), "Artemis")

    def _needs_a_broker(self, path: str) -> bool:
        text = Path(self._root, path).read_text(encoding="utf-8")
        if "@everywhere" in text:  # see tests/support/aio.py
            return True
        return "mark.real" in text and ("amqp" in path or "broker" in path or "artemis" in text)


def _not_run(tests: dict[str, bool], without: str | None = None) -> dict[str, bool]:
    return {name: False for name, ran in tests.items() if not ran and name != without}


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Scheduling:
    return BrokersTogether(config, log)
