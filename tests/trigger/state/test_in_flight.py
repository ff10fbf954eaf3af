"""A commit that a publishing pause refuses does not count as a delivery (TR-58)."""

from types import SimpleNamespace

import pytest

from jmsclient import Delivery, Worker
from jmsclient.message import MessageKind, PlainContent
from tests.support.waiting import wait_until

Q = "queue:///orders"


@pytest.mark.rule("TR-58")
@pytest.mark.parametrize(("pauses", "count"), [([False], 4), ([True], 1), ([True, False], 2)])
def test_redelivery_count_leaves_out_paused_commits(backend, pauses, count):
    worker, counts = Worker(backend.url), []
    content = PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1")

    @worker.trigger(Q, in_doubt="run")
    def book(delivery: Delivery) -> None:
        counts.append(delivery.delivery_count)

    with worker:
        first = SimpleNamespace(delivery_count=1, count_derived=False, content=content)
        for is_paused in pauses:
            worker.triggers[Q].pipeline._parts.in_flight.count_failure(first, is_paused=is_paused)
        backend.deliver(Q, [content], 4)
        wait_until(lambda: counts)
    assert counts == [count]
