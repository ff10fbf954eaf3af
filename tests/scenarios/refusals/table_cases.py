"""Each way of sending, against each way in which a broker refuses a producer that is already open."""

import pytest

from jmsclient import Delivery, JmsClientError, connect
from tests.support.waiting import wait_until

ORDERS = [f"order {number}" for number in range(4)]


@pytest.fixture(params=["deleted", "full", "plugin"])
def refuse(request, shop):
    """Return a function that makes `shop.invoices` refuse, and that returns a function to count the invoices stored since."""
    if request.param == "full":
        shop.command("limit", shop.invoices)

    def refuse():
        if request.param == "full":
            shop.fill(shop.invoices)
        else:
            shop.command("delete" if request.param == "deleted" else "reject", shop.invoices)
        before = shop.count(shop.invoices)
        return lambda: shop.count(shop.invoices) - before

    return refuse


def run_orders(shop, refuse, handler, **settings):
    """Handle one order, and then `ORDERS` while the broker refuses. Return the number of their invoices that it has stored."""
    with shop.worker(handler, concurrency=len(ORDERS), **settings):
        shop.order("first")
        wait_until(lambda: shop.count(shop.invoices) and not shop.count(shop.orders))
        stored, earlier = refuse(), len(shop.events())
        shop.order(*ORDERS)
        wait_until(lambda: shop.events()[earlier:], message="The worker has not reported the refusal.")
    return stored()


def sending_to(queue):
    def book(order: str, delivery: Delivery):
        delivery.send(queue, order)

    return book


def test_plain_send(shop, refuse):
    with connect(shop.url, request_timeout=5) as connection:
        producer = connection.create_session().create_producer(shop.invoices)
        producer.send("first")
        stored = refuse()
        for order in ORDERS[:2]:
            with pytest.raises(JmsClientError):
                producer.send(order)
        connection.send(shop.orders, "elsewhere")
    assert (stored(), shop.count(shop.orders)) == (0, 1)


def test_send_many(shop, refuse):
    with connect(shop.url, request_timeout=5) as connection:
        producer = connection.create_session().create_producer(shop.invoices)
        producer.send_many(["first", "second"])
        stored = refuse()
        with pytest.raises(JmsClientError) as caught:
            producer.send_many(ORDERS)
        connection.send(shop.orders, "elsewhere")
    assert (getattr(caught.value, "confirmed", ()), stored(), shop.count(shop.orders)) == ((), 0, 1)


@pytest.mark.parametrize("transacted", [False, True], ids=["handler", "transacted"])
def test_order_outlasts_its_refused_invoice(shop, refuse, transacted):
    stored = run_orders(shop, refuse, sending_to(shop.invoices), transacted=transacted)
    assert stored == 0
    assert shop.count(shop.orders) + shop.count(shop.failed) + shop.parked() >= len(ORDERS)


def test_outbox(shop, refuse):
    stored = run_orders(shop, refuse, sending_to(shop.invoices), outbox=True)
    rows = shop.outbox_rows()
    assert stored == 0
    assert rows > 0
    assert rows + shop.count(shop.orders) >= len(ORDERS)


def test_dead_letter(shop, refuse):
    def fail(order: str):
        raise ValueError(order)

    with shop.worker(fail, concurrency=len(ORDERS), error_destination=shop.invoices):
        shop.order("first")
        wait_until(lambda: shop.count(shop.invoices) and not shop.count(shop.orders))
        stored, earlier, in_fallback = refuse(), len(shop.events()), shop.fallback_dead_letters()
        shop.order(*ORDERS)
        wait_until(lambda: {"dead_letter_failed", "error_destination_refused"} & {*shop.events()[earlier:]}, message=shop.events)
    assert stored() == 0
    assert shop.count(shop.orders) + shop.parked() + shop.fallback_dead_letters() - in_fallback >= len(ORDERS)
