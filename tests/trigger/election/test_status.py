"""The commands, the console and the metrics show which replica is active."""

import secrets
from types import SimpleNamespace

import pytest

from jmsclient import Worker
from jmsclient.cli.top_view import _trigger_row
from jmsclient.cli.triggers import _row
from jmsclient.exporters.gauges import gauges
from jmsclient.history import open_history
from jmsclient.history.owner import this_process
from jmsclient.operations.console.problems import _state_problems
from jmsclient.operations.console.text import process_name
from jmsclient.operations.console.triggers import TriggerMetrics
from jmsclient.worker.control import _summary
from jmsclient.worker.status import _trigger_status

pytestmark = pytest.mark.rule("TR-71")
ACTIVE = process_name(this_process())


@pytest.fixture
def workers(tmp_path):
    def book(order: str):
        pass

    url = f"embedded:{secrets.token_hex(4)}?private=yes"
    active, standby = (Worker(url, history=f"sqlite:{tmp_path}/history.db") for _ in range(2))
    for worker in (active, standby):
        worker.trigger("orders", name="book", order_by="customer", concurrency=4)(book)
    with active, standby:
        yield active, standby


def test_triggers_list_names_the_active_replica_of_a_standby(workers):
    rows = [_row(_summary(worker.triggers["book"]))[1:3] for worker in workers]
    assert rows == [["enabled", "-"], ["standby", f"{ACTIVE} is active"]]


def test_console_and_top_name_the_active_replica_and_count_only_its_handlers(workers):
    statuses = [{"run": id(worker), "uptime": 1.0, "triggers": [_trigger_status(worker.triggers["book"])]} for worker in workers]
    [row] = TriggerMetrics().rows([SimpleNamespace(status=status, name=ACTIVE, at=0.0) for status in statuses])
    assert _trigger_row(row, 0.0)[1:3] == [f"{ACTIVE} active, 1 on standby", "0 of 4"]


def test_console_warns_once_the_standby_has_lost_sight_of_the_active_replica(workers):
    frozen, standby = (_trigger_status(worker.triggers["book"]) for worker in workers)
    statuses = [{"run": id(each), "uptime": 1.0, "triggers": [each]} for each in (frozen, standby | {"active_replica": None})]
    [row] = TriggerMetrics().rows([SimpleNamespace(status=status, name=ACTIVE, at=0.0) for status in statuses])
    assert row["election"] == "no replica active, 1 on standby"
    assert [problem.title for problem in _state_problems(row, None)] == ["book has no active replica"]


def test_gauge_is_1_in_the_active_replica(workers):
    assert [gauges(worker)["book"]["replica.active"] for worker in workers] == [1, 0]


def test_history_counts_the_lease_but_lists_no_trigger_for_it(workers, tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        assert history.statistics() == {"lease": 1}
        assert history.namespaces() == {}
