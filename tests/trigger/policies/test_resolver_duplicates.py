"""What becomes of a crashed message if its resolver finds the work, or reports a doubt of its own."""

from uuid import uuid4

import pytest

from jmsclient import AcknowledgeMode, Delivery, InDoubtError, Session, Status, Worker, connect
from jmsclient.history import open_history
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-55")


def plain(order: str) -> None:
    pass


def sending(order: str, delivery: Delivery) -> None:
    if order == "with invoice":
        delivery.send("invoices", order)


async def sending_async(order: str, delivery: Delivery) -> None:
    sending(order, delivery)


def sending_batch(deliveries: list[Delivery]) -> None:
    for delivery in deliveries:
        sending(delivery.message.text, delivery)


def sending_in_session(order: str, session: Session) -> None:
    if order == "with invoice":
        session.create_producer("invoices").send(order)


class Shop:
    def __init__(self, connection, url, history):
        self.connection, self.url, self.history = connection, url, history

    def run(self, handler, **settings):
        """Run a worker until the queue is empty, and return its counters."""
        worker = Worker(self.url, history=self.history)
        worker.trigger("orders", name="book", **{"resolver": lambda request: Status.DUPLICATE, **settings})(handler)
        with worker:
            wait_until(lambda: not self.connection.administration.messages("orders"))
            trigger = worker.triggers["book"]
        return trigger.counters

    def crash(self):
        self.history.claim("book", "17", source="uuid", lease=0)
        self.connection.send("orders", "crashed", properties={"uuid": "17"})

    def redeliver(self):
        self.connection.send("orders", "crashed", properties={"uuid": "17"})
        with self.connection.create_session(AcknowledgeMode.CLIENT) as session:
            assert session.create_consumer("orders").receive(TIMEOUT)

    @property
    def parked(self):
        return [parked.reason for parked in self.history.in_doubt()]


@pytest.fixture
def shop(tmp_path):
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection, open_history(f"sqlite:{tmp_path}/history.db", namespace="default") as history:
        yield Shop(connection, url, history)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("earlier", "parked"),
    [
        ([], ["maybe_unsent"]),
        (["without"], []),
        (["without", "with invoice"], ["maybe_unsent"]),
        (["with invoice", "without"], ["maybe_unsent"]),
    ],
)
@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        (sending, {}),
        (sending, {"outbox": True}),
        (sending, {"transacted": True}),
        (sending, {"in_doubt": "run"}),
        (sending_async, {}),
        (sending_batch, {"batch": 5}),
        (sending_in_session, {"transacted": True}),
    ],
)
def test_duplicate_is_parked_unless_the_trigger_has_completed_calls_and_never_sent(shop, handler, settings, earlier, parked):
    for order in earlier:
        shop.connection.send("orders", order)
        shop.run(handler, **settings)
    shop.crash()
    assert (shop.run(handler, **settings)["new"], shop.parked) == (0, parked)


@pytest.mark.parametrize(
    ("handler", "settings"), [(plain, {}), (sending, {"on_duplicate": sending}), (sending, {"in_doubt": "acknowledge"})]
)
def test_duplicate_needs_no_person_if_no_message_can_be_missed(shop, handler, settings):
    shop.crash()
    assert (shop.run(handler, **settings)["in_doubt"], shop.history.lookup("book", "17", source="uuid").outcome) == (
        0,
        "resolver: duplicate",
    )


def test_send_of_another_replica_ends_the_exemption(shop):
    shop.connection.send("orders", "without")
    shop.run(sending)
    worker = Worker(shop.url, history=shop.history)
    worker.trigger("orders", name="book", enabled=False, resolver=lambda request: Status.DUPLICATE)(sending)
    with worker:
        shop.connection.send("orders", "with invoice")
        shop.run(sending)
        shop.crash()
        worker.triggers["book"].resume()
        wait_until(lambda: shop.parked == ["maybe_unsent"])


def test_duplicate_without_an_entry_is_parked_too(shop):
    shop.redeliver()
    shop.run(sending)
    assert shop.parked == ["maybe_unsent"]


def test_duplicate_without_a_history_is_dead_lettered(shop):
    shop.history = None
    shop.redeliver()
    assert shop.run(sending)["dead_lettered"] == 1


def test_duplicate_without_an_entry_is_recorded_for_a_resend(shop):
    shop.redeliver()
    shop.run(plain)
    shop.connection.send("orders", "resent", properties={"uuid": "17"})
    counters = shop.run(plain)
    assert (counters["duplicate"], counters["new"]) == (1, 0)


@pytest.mark.rule("TR-56")
@pytest.mark.parametrize("in_doubt", ["run", "redeliver", "park"])
@pytest.mark.parametrize("error", [InDoubtError("no answer"), ExceptionGroup("lookups", [InDoubtError("no answer")])])
def test_doubt_of_the_resolver_never_lets_the_handler_run(shop, in_doubt, error):
    def look_up(request):
        raise error

    shop.crash()
    assert (shop.run(plain, resolver=look_up, in_doubt=in_doubt)["new"], shop.parked) == (0, ["resolver_failed"])
