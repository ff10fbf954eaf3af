"""A scrape reports queue depths while the broker answers, however long it takes to read them all."""

import queue
from types import SimpleNamespace

import pytest

from jmsclient import Queue
from jmsclient.errors import RequestTimeoutError
from jmsclient.exporters import depths
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("OP-3")


class SlowBroker:
    """Answers each request for statistics when the test provides the answer."""

    capabilities = SimpleNamespace(administration=True)

    def __init__(self):
        self.answers = queue.SimpleQueue()

    def administration(self):
        return self

    def statistics(self, destination):
        if isinstance(answer := self.answers.get(timeout=TIMEOUT), Exception):
            raise answer
        return answer


def test_depths_are_reported_while_a_long_query_makes_progress(monkeypatch):
    broker, now = SlowBroker(), [1e12]  # later than the start of any query
    monkeypatch.setattr(depths, "BROKER_TIMEOUT", 0.01)
    monkeypatch.setattr(depths, "CACHE_TTL", 0.0)
    monkeypatch.setattr(depths, "time", SimpleNamespace(monotonic=lambda: now[0]))
    trigger = SimpleNamespace(transport=broker, declaration=SimpleNamespace(destinations=[Queue("a"), Queue("b")]))
    query = depths.DepthQuery(SimpleNamespace(triggers={"t": trigger}))

    def reports(**expected):
        wait_until(lambda: query() == {str(Queue(name)): depth for name, depth in expected.items()})

    assert query() == {}
    broker.answers.put(1)
    reports(a=1)
    for answer in (2, 3):
        broker.answers.put(answer)
    reports(a=3, b=2)
    now[0] += 1  # the broker has fallen silent
    assert query() == {}
    for answer in (4, RequestTimeoutError("no answer"), 5):
        broker.answers.put(answer)
    reports(b=5)
    for answer in (6, 7):  # ends a query that the last scrape may have started
        broker.answers.put(answer)
