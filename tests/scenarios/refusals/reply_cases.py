"""Replies that Artemis refuses because the worker may not create their address."""

import threading

import pytest

from jmsclient import Delivery, connect
from tests.support.waiting import TIMEOUT, wait_until

each_way = pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"outbox": True}], ids=["plain", "transacted", "outbox"])


@each_way
def test_late_reply_is_dropped_and_its_request_runs_once(shop, settings):
    runs, callers_gone = [], threading.Event()

    def pay(request: str, delivery: Delivery):
        runs.append(request)
        assert request == "quick" or callers_gone.wait(TIMEOUT)
        delivery.send(shop.invoices, request)
        delivery.reply("paid")

    with shop.worker(pay, **settings):
        with connect(shop.url.replace("//app:", "//admin:")) as callers:
            session = callers.create_session()
            known, new = session.create_temporary_queue(), session.create_temporary_queue()
            callers.send(shop.orders, "quick", reply_to=known)
            assert session.create_consumer(known).receive(TIMEOUT).text == "paid"
            callers.send(shop.orders, "known", reply_to=known)
            callers.send(shop.orders, "new", reply_to=new)
        wait_until(lambda: not shop.command("exists", known.name) and not shop.command("exists", new.name))
        callers_gone.set()
        wait_until(lambda: shop.events().count("reply_dropped") == 2 and not shop.count(shop.orders), message=shop.events)
        wait_until(lambda: shop.count(shop.invoices) == 3)
    assert (runs, shop.count(shop.failed), shop.parked()) == (["quick", "known", "new"], 0, 0)


@pytest.mark.parametrize("transacted", [False, True])
def test_reply_to_a_deleted_permanent_queue_parks_or_fails_its_request(shop, transacted):
    def pay(request: str, delivery: Delivery):
        delivery.reply("paid")

    with shop.worker(pay, transacted=transacted):
        shop.admin.send(shop.orders, "first", reply_to=shop.invoices)
        wait_until(lambda: shop.count(shop.invoices))
        shop.command("delete", shop.invoices)
        shop.admin.send(shop.orders, "second", reply_to=shop.invoices)
        wait_until(lambda: shop.count(shop.failed) or shop.parked(), message=shop.events)
    reasons = [parked.reason for parked in shop.history.in_doubt()]
    assert (shop.count(shop.failed), reasons) == ((1, []) if transacted else (0, ["send_in_doubt"]))
    assert "reply_dropped" not in shop.events()
