import pytest
from django.test import Client
from shop.models import Invoice

from jmsclient.contrib.django import DjangoWorker
from jmsclient.testing import Jms

pytestmark = pytest.mark.django_db(transaction=True)


def test_only_committed_orders_are_invoiced(jms: Jms, client: Client) -> None:
    jms.run(DjangoWorker())
    assert client.post("/orders/999999").status_code == 402
    assert client.post("/orders/250").status_code == 201
    jms.settled()
    assert Invoice.objects.get().cents == 250


def test_order_is_booked_once_at_every_crash_point(jms: Jms) -> None:
    def check(jms: Jms) -> None:
        assert (Invoice.objects.count(), jms.in_doubt) == (1, [])

    orders = [("orders", {"id": 7, "cents": 250})]
    jms.crash_everywhere(DjangoWorker(), orders, prepare=Invoice.objects.all().delete, check=check)
