"""The wait for a replica's copy of the outbox messages delays the acknowledgement, and not the next handler (TR-51)."""

from concurrent.futures import Future

import pytest

from jmsclient import Delivery, HistoryUnavailableError, Worker
from jmsclient.history import Sent
from jmsclient.history.commands import Complete
from jmsclient.history.memory import MemoryHistory
from jmsclient.trigger.pipeline import history_outage
from jmsclient.trigger.state import history_client
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-51")


class ReplicatedHistory(MemoryHistory):
    """Reports each call with a completion before its replica has it."""

    def __init__(self):
        super().__init__()
        self.waits, self.completed, self.has_replica = [], [], True

    def begin(self, asked):
        sent = super().begin(asked)
        ids = [id_ for batch in asked if isinstance(batch.like, Complete) and batch.like.source == "key" for id_ in batch.ids]

        def early_replies():
            replies = sent.replies()
            self.completed += ids
            if not (ids and self.has_replica):
                return replies, None
            self.waits.append(replication := Future())
            return replies, replication

        return Sent(sent.replies, sent.abandon, early_replies)


@pytest.fixture
def history():
    with ReplicatedHistory() as history:
        yield history


@pytest.fixture(params=[{}, {"concurrency": 4, "order_by": lambda message: "one key"}], ids=["serial", "order_by"])
def trigger(request, backend, history):
    """Run three orders, until all wait for the replica."""
    worker = Worker(backend.url, history=history, grace=1)

    @worker.trigger("orders", outbox=True, id_from=lambda message: message.body, prefetch=10, **request.param)
    def book(order: str, delivery: Delivery):
        delivery.send("invoices", order)

    backend.deliver("orders", ["1", "2", "3"])
    with worker:
        wait_until(lambda: len(history.waits) == 3)
        yield worker.triggers["orders"]
    assert [content.body() for content in backend.waiting("invoices")] == ["1", "2", "3"]
    assert backend.waiting("orders") == []


def test_each_message_is_acknowledged_once_the_replica_has_its_output(history, trigger):
    for count, replication in enumerate(history.waits):
        assert trigger.counters["completed"] == count
        replication.set_result(None)
        wait_until(lambda count=count: trigger.counters["completed"] == count + 1)


def test_completions_are_repeated_in_order_if_the_master_fails_during_the_wait(history, trigger, monkeypatch):
    monkeypatch.setattr(history_outage, "FIRST_PROBE_DELAY", 0.01)
    history.has_replica = False
    history.waits[0].set_exception(HistoryUnavailableError("the master has gone"))
    wait_until(lambda: trigger.counters["completed"] == 3)
    assert history.completed == ["1", "2", "3"] * 2
    assert history.waits[2].cancelled()


def test_stop_without_grace_acknowledges_what_the_replica_gets_in_its_last_wait(backend, history, monkeypatch):
    monkeypatch.setattr(history_client, "wait", lambda futures, seconds: futures[0].set_result(None))
    worker = Worker(backend.url, history=history, grace=0)

    @worker.trigger("orders", outbox=True, id_from=lambda message: message.body)
    def book(order: str, delivery: Delivery):
        delivery.send("invoices", order)

    backend.deliver("orders", ["1"])
    with worker:
        wait_until(lambda: history.waits)
    assert backend.waiting("orders") == []
