"""The `jms` fixture on a Java client, whose provider replaces the id of every sent message."""

import os

import pytest

from jmsclient import Delivery, MessageKind, Worker
from jmsclient.testing import Jms


@pytest.mark.parametrize("settings", [{}, {"transacted": True}], ids=str)
def test_fixture_follows_the_providers_ids(settings):
    worker = Worker(history="sqlite:unused.db")

    @worker.trigger("orders", **settings)
    def book(order: dict, delivery: Delivery) -> None:
        delivery.send("invoices", {"order": order["id"]})

    @worker.trigger("invoices")
    def announce(invoice: dict, delivery: Delivery) -> None:
        delivery.send("news", invoice)

    with Jms(os.environ["JVM_URL"]) as jms:
        jms.run(worker)
        for order in ({"id": 1}, {"ident": 2}, {"id": 3}):
            jms.send("orders", order, kind=MessageKind.MAP)
        assert [invoice.body for invoice in jms.sent("invoices")] == [{"order": 1}, {"order": 3}]
        assert jms.receive("news").body == {"order": 1}
        for _ in range(2):
            assert [letter.body for letter in jms.dead_letters] == [{"ident": 2}]
        assert jms.in_doubt == []
