"""Assigns tests to pytest-xdist workers. The tests of one file stay together, and so do the tests of one real broker, and those
that make their process scan the whole source: the checks of the source, and the Hypothesis tests. So do the quick tests of the
command line, which share their fork servers.

Most brokers are slow to start, and this way each normally starts only once. Each worker has its own Artemis, whose tests would take
too long in one group, and its own Redis and PostgreSQL.

If a worker dies, for example because `hang_watchdog.py` ended it, its current test fails and another worker runs its remaining
tests. The default scheduler would repeat the fatal test, and could wait forever for tests that no worker has.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache

import pytest
from xdist.scheduler.loadfile import LoadFileScheduling
from xdist.scheduler.protocol import Scheduling
from xdist.workermanage import WorkerController

BROKERS = {"RabbitMQ": re.compile("(?i)rabbitmq"), "Broker-J and Classic": re.compile("(?i)broker[-_]?j|classic")}
"""The name patterns of the tests that are grouped by their broker. Broker tests mostly wait, so these groups run in parallel."""
SLOW_FILES = ("tests/contrib/", "tests/examples/", "tests/jvm/", "tests/scenarios/")
"""Their few tests take long. They start first, because the base scheduler would leave them for last, while other workers idle."""
SWEEPS = "tests/jvm/cuts/"
"""The folder whose tests are assigned singly, because a full sweep takes many minutes."""
SCENES = "tests/acceptance/test_scenes.py"
"""The file whose tests are grouped by their provider, which is their first parameter."""


class IndexedCollection(list[str]):
    """A worker's test ids. The base scheduler asks for the index of every test, for which a plain list is searched."""

    def __init__(self, test_ids: Sequence[str]) -> None:
        super().__init__(test_ids)
        self._indexes = {test_id: index for index, test_id in enumerate(test_ids)}

    def index(self, test_id: str) -> int:  # type: ignore[override]
        return self._indexes[test_id]


class BrokerGroupScheduling(LoadFileScheduling):
    """Groups tests by file, or by the name of a broker in their id."""

    def __init__(self, config: pytest.Config, log: object = None) -> None:
        super().__init__(config, log)  # type: ignore[arg-type]
        self._kind_of = cache(lambda path: self._kind((config.rootpath / path).read_text(encoding="utf-8"), path))
        self._group_by_broker = "not real" not in config.option.markexpr  # with "not real", no test needs a server
        self._is_sorted = False

    def _assign_work_unit(self, node: WorkerController) -> None:
        if not self._is_sorted:
            self._is_sorted = True
            for scope in [scope for scope in self.workqueue if scope.startswith(SLOW_FILES)]:
                self.workqueue.move_to_end(scope, last=False)
        if not isinstance(collection := self.registered_collections[node], IndexedCollection):
            self.registered_collections[node] = IndexedCollection(collection)
        super()._assign_work_unit(node)

    def remove_node(self, node: WorkerController) -> str | None:
        """Remove a worker, requeue its remaining tests, and return the test that it crashed in."""
        remaining = {scope: unit for scope, tests in self.assigned_work.pop(node).items() if (unit := _not_run(tests))}
        if not remaining:
            return None
        crashed_test = next(iter(next(iter(remaining.values()))))
        self.workqueue.update(
            {scope: unit for scope, tests in remaining.items() if (unit := _not_run(tests, without=crashed_test))}
        )
        for other in self.assigned_work:
            self._reschedule(other)
        return crashed_test

    def _reschedule(self, node: WorkerController) -> None:
        """Assign work until the worker has two tests. A worker starts a test only when it has the next test or is shutting down."""
        if node not in self.registered_collections:
            return  # the worker has not reported its collected tests yet
        # Forget the finished groups, because the base scheduler counts through all assigned tests after each one.
        self.assigned_work[node] = {scope: tests for scope, tests in self.assigned_work[node].items() if not all(tests.values())}
        super()._reschedule(node)
        while self.workqueue and not node.shutting_down and self._pending_of(self.assigned_work[node]) < 2:
            self._assign_work_unit(node)

    def _split_scope(self, nodeid: str) -> str:
        path = nodeid.split("::", 1)[0]
        if path.startswith(SWEEPS):
            return nodeid
        if path == SCENES:
            return nodeid.rpartition("-")[0]
        brokers = (group for group, pattern in BROKERS.items() if self._group_by_broker and pattern.search(nodeid))
        return next(brokers, None) or self._kind_of(path) or path

    def _kind(self, text: str, path: str) -> str | None:
        """Return the name of a group of files, or None if the file is a group of its own."""
        if not self._group_by_broker and path.startswith("tests/cli/"):
            return "command line"
        if "tests.support.source" in text:
            return "source"
        return "hypothesis" if "from hypothesis" in text else None


def _not_run(tests: dict[str, bool], without: str | None = None) -> dict[str, bool]:
    return {name: False for name, ran in tests.items() if not ran and name != without}


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Scheduling:
    return BrokerGroupScheduling(config, log)
