"""A trigger warns if it may run the messages of one group at the same time, and groups affect only their own batches."""

from dataclasses import replace

import pytest

from jmsclient import Message, Worker
from jmsclient.testing import Jms, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.links import ScriptedReceiver
from tests.support.waiting import wait_until

Q = "queue:///rows"


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({"concurrency": 4}, None),
        ({"concurrency": 4, "transacted": True}, "concurrency=1"),
        ({"concurrency": 4, "order_by": "step"}, "order_by=True"),
        ({"concurrency": 4, "order_by": "customer"}, None),
        ({"concurrency": 4, "order_by": True}, None),
        ({"concurrency": 4, "ordered": False}, None),
        ({}, None),
    ],
)
@pytest.mark.slow_except(2)
def test_overlapping_groups_get_one_warning(caplog, settings, advice):
    worker = Worker()

    @worker.trigger("events", **settings)
    def apply(event: str):
        pass

    with Jms() as jms:
        jms.run(worker)
        for step in range(6):
            jms.send("events", "paid", properties={"JMSXGroupID": "customer-7", "customer": 7, "step": step})
            jms.settled()
    warnings = [text for text in caplog.messages if "at the same time" in text]
    assert [advice in text for text in warnings] == [True] * bool(advice)


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("order_property", [None, "JMSXGroupID", "JMS_BEA_UnitOfOrder"])
@pytest.mark.parametrize(("settings", "expected"), [({}, "bac"), ({"ordered": False}, "cba")])
def test_group_keeps_its_order_without_order_by(order_property, settings, expected):
    runs = []
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, order_property=order_property)) as backend:
        worker = Worker(backend.url)

        @worker.trigger(Q, concurrency=4, **settings)
        def apply(row: str):
            if row == "a" or (row == "b" and settings):  # wait for those that may overtake
                wait_until(lambda: ("b" if row == "a" else "c") in runs)
            runs.append(row)

        backend.deliver(Q, [Message(row, properties={"JMSXGroupID": group}) for row, group in zip("acb", "778", strict=True)])
        with worker:
            wait_until(lambda: len(runs) == 3)
    assert "".join(runs) == expected


def batch_worker(backend, batches):
    worker = Worker(backend.url)

    @worker.trigger(Q, concurrency=2, batch=3, batch_wait=600)
    def load(rows: list[str]):
        batches.append("".join(rows))

    return worker


def test_only_grouped_messages_skip_the_batch_wait():
    batches = []
    with (
        ScriptedBackend(replace(DEFAULT_CAPABILITIES, order_property="JMSXGroupID")) as backend,
        batch_worker(backend, batches) as worker,
    ):
        backend.deliver(Q, [Message(row, properties={"JMSXGroupID": "customer-7"}) for row in "abc"])
        wait_until(lambda: len(backend.settlements) == 3)
        backend.deliver(Q, ["d"])
        wait_until(lambda: worker.triggers[Q].pipeline._parts.admission.throttle._batch_deadline)
        backend.deliver(Q, ["e", "f"])
        wait_until(lambda: batches == ["a", "b", "c", "def"])


def test_receiver_that_cannot_fill_batches_gets_one_warning(backend, monkeypatch, events):
    monkeypatch.setattr(ScriptedReceiver, "fills_batches", False)
    monkeypatch.setattr(ScriptedReceiver, "keeps_groups", True)
    with batch_worker(backend, batches := []):
        backend.deliver(Q, ["a"])
        wait_until(lambda: batches == ["a"])
    assert ["ordered=False" in event.text for event in events if event.name == "batch_wait_ignored"] == [True]
