"""A trigger warns if it may run the messages of one group at the same time."""

import pytest

from jmsclient import Worker
from jmsclient.testing import Jms


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({"concurrency": 4}, "order_by=True to keep their order, or ordered=False"),
        ({"concurrency": 4, "transacted": True}, "concurrency=1"),
        ({"concurrency": 4, "order_by": "step"}, "order_by=True"),
        ({"concurrency": 4, "order_by": "customer"}, None),
        ({"concurrency": 4, "order_by": True}, None),
        ({"concurrency": 4, "ordered": False}, None),
        ({}, None),
    ],
)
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
