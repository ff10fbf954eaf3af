"""The order service runs with its own settings file on Artemis and Redis."""

import runpy
import threading
from importlib import import_module
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import connect
from jmsclient.history import open_history
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import wait_until

FOLDER = Path(__file__).resolve().parents[2] / "examples" / "orders"
pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


def test_orders_are_charged_once_despite_timeout_reconnect_and_restart(artemis_url, redis_url, monkeypatch):
    namespace, charged, outages, release = uuid4().hex, [], {"flaky"}, threading.Event()
    monkeypatch.syspath_prepend(FOLDER)
    payments = import_module("payments")

    def charge(customer, amount):
        if customer in outages:
            outages.remove(customer)
            raise payments.UnavailableError
        charged.append(customer)
        if customer == "hung":
            release.wait(100)

    def place(*numbers):
        for number in numbers:
            line = {"article": "tea", "quantity": 2, "price": "4.50"}
            shop.send("shop.orders.v1", {"id": number, "customer": customers[number], "lines": [line]})

    def expect_invoice(number):
        invoice = invoices.receive(60)
        assert (invoice.body, invoice.properties["service"]) == ({"order": number, "total": "9.00"}, "orders")

    customers = ["flaky", "hung", "after reconnect", "after restart"]
    monkeypatch.setattr(payments, "charge", charge)
    with connect(artemis_url) as shop, Proxy(artemis_url) as proxy, open_history(redis_url, namespace=namespace) as history:
        history.trust()  # the broker may send an order into the cut connection, and a new history would doubt its redelivery
        invoices = shop.create_session().create_consumer(f"invoices-{namespace}")
        for name, value in {
            "CONFIG": str(FOLDER / "jmsclient.toml"),
            "URL": proxy.url,
            "HISTORY": redis_url,
            "NAMESPACE": namespace,
            "DESTINATIONS__INVOICES__NAME": f"invoices-{namespace}",
            "TRIGGERS__ORDERS__TIMEOUT": "2",
        }.items():
            monkeypatch.setenv(f"JMSCLIENT_{name}", value)
        worker = runpy.run_path(str(FOLDER / "order_service.py"))["worker"]
        with worker:
            place(0)
            expect_invoice(0)
            place(0, 1)
            wait_until(history.in_doubt)
            assert [parked.id for parked in history.in_doubt()] == ["1"]
            release.set()
            proxy.cut()
            place(0, 2)
            expect_invoice(2)
        with worker:
            place(0, 2, 3)
            expect_invoice(3)
        assert invoices.receive(0.2) is None
    assert charged == customers
