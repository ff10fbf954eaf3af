from collections.abc import Iterator
from pathlib import Path

import app
import carrier
import httpx2
import pytest
import shipments
from database import orders
from sqlalchemy import Engine, create_engine

from jmsclient import Worker
from jmsclient.testing import Jms

ORDER = {"id": 17, "customer": "Ada", "address": "1 Main Street"}


class FakeCarrier:
    def __init__(self) -> None:
        self.purchases: list[str] = []
        self.is_down = False

    def respond(self, request: httpx2.Request) -> httpx2.Response:
        booking, path = {"reference": "A1"}, request.url.path
        if request.method == "POST":  # takes effect, even if the answer is 503
            self.purchases.append(path)
        if self.is_down:
            return httpx2.Response(503)
        found = [booking] * self.purchases.count(path)
        return httpx2.Response(200, json=found if request.method == "GET" else booking)


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeCarrier:
    fake = FakeCarrier()
    transport = httpx2.MockTransport(fake.respond)
    client = httpx2.Client(base_url=carrier.URL, transport=transport)
    monkeypatch.setattr(carrier, "client", client)
    monkeypatch.setattr(httpx2, "get", client.get)  # for the monitor
    return fake


@pytest.fixture
def shipper() -> Worker:
    worker = Worker(history="sqlite:unused.db")  # the fixture replaces this history
    worker.include(shipments.router)
    return worker


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/test.db")
    orders.create(engine)
    yield engine
    engine.dispose()


def test_a_crash_books_an_order_once(jms: Jms, engine: Engine) -> None:
    def clear() -> None:
        with engine.begin() as connection:
            connection.execute(orders.delete())

    def check(restarted: Jms) -> None:
        with engine.connect() as connection:
            assert len(connection.execute(orders.select()).all()) == 1
        assert len(restarted.sent("shipments")) == 1
        assert (restarted.dead_letters, restarted.in_doubt) == ([], [])

    worker = Worker()
    worker.trigger("orders", id_from="body.id")(app.book)
    messages = [("orders", ORDER)] * 2
    jms.crash_everywhere(worker, messages, prepare=clear, check=check, database=engine)


def test_a_crash_repeats_no_call(jms: Jms, shipper: Worker, fake: FakeCarrier) -> None:
    def check(restarted: Jms) -> None:
        assert fake.purchases == ["/labels", "/pickups"]
        assert restarted.sent("shipped")

    jms.crash_everywhere(
        shipper,
        [("shipments", ORDER)] * 2,
        prepare=fake.purchases.clear,
        check=check,
        inside=[shipments.ship, carrier.post],
    )


def test_a_night_needs_no_person(jms: Jms, shipper: Worker, fake: FakeCarrier) -> None:
    fake.is_down = True
    jms.run(shipper)
    jms.send("shipments", ORDER)
    for _ in range(3):
        jms.settled()
        jms.stop(shipper)
        jms.clock.advance(4 * 3600)
        jms.run(shipper)

    fake.is_down = False

    assert jms.receive("shipped").properties["uuid"] == "shipped-17"
    assert fake.purchases == ["/labels", "/pickups"]
    assert (jms.dead_letters, jms.in_doubt) == ([], [])
