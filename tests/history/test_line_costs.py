"""A follower costs the history at most twice as much as an ordinary message of its key."""

import pytest

from jmsclient import Delivery, Status
from jmsclient.history import open_history
from jmsclient.history.line_pages import PAGE_PLACES
from jmsclient.history.tokens import new_token
from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from tests.support.shipping import Shipping

pytestmark = [pytest.mark.rule("TR-88.11"), pytest.mark.real]
COUNTED = 2 * PAGE_PLACES
"""The messages of each kind whose cost is counted. That includes the reading of their pages."""


@pytest.fixture
def redis_commands(start_redis):
    """A history, and a function that counts its server's commands, also those within scripts."""
    server = start_redis()

    def count():
        stats = server.execute("INFO", "commandstats").decode().splitlines()
        return sum(int(line.split("calls=")[1].split(",")[0]) for line in stats if "calls=" in line and "cmdstat_info" not in line)

    with open_history(server.url, namespace="shop") as history:
        history.trust()
        yield history, count


@pytest.fixture
def postgresql_transactions(postgresql_url, monkeypatch):
    """A history, and a function that counts its transactions, each of which borrows a connection."""
    with open_history(postgresql_url, namespace=new_token()) as history:
        borrowed, borrow = [], history._connection
        monkeypatch.setattr(history, "_connection", lambda *limit, **options: borrowed.append(1) or borrow(*limit, **options))
        yield history, borrowed.__len__


@pytest.mark.parametrize("steps", [1, 2])
@pytest.mark.parametrize("unit", ["redis_commands", "postgresql_transactions"])
def test_follower_costs_at_most_twice_an_ordinary_message(request, monkeypatch, unit, steps):
    def ship(parcel: str, delivery: Delivery):
        for step in range(steps):
            delivery.once(f"book {step}", shipping.book, parcel)
        if parcel in (followers[0], followers[-1], ordinary[0], ordinary[-1]):
            counts.append(count())
        shipping.finished.append(parcel)

    history, count = request.getfixturevalue(unit)
    monkeypatch.setattr(parked, "POLL_INTERVAL", 3600.0)  # a slow machine would add polls
    followers, ordinary = ([f"a{kind}{number}" for number in range(COUNTED + 1)] for kind in "fo")
    counts = []
    with TestBroker() as broker:
        shipping = Shipping(broker, history)
        shipping.script["a"] = ["late"]
        shipping.send("a", *followers)
        with shipping.worker(ship, order_by="customer", concurrency=8):
            shipping.until(lambda: len(shipping.parked()) == 1 + len(followers))
            history.decide("ship", "a", Status.DUPLICATE, "on call")
            shipping.trigger.pipeline.poll_decided()
            shipping.until(lambda: shipping.finished == followers)
            shipping.send(*ordinary)
            shipping.until(lambda: shipping.finished == followers + ordinary)
    follower_cost, ordinary_cost = (counts[1] - counts[0]) / COUNTED, (counts[3] - counts[2]) / COUNTED
    assert follower_cost <= 2 * ordinary_cost
