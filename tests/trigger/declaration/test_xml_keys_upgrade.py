"""A message is parked if the history knows its XML key only as joined text, which earlier releases stored."""

from xml.etree.ElementTree import Element

import pytest

from jmsclient import Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import open_history
from tests.support.waiting import wait_until


def order(shop, number):
    return f"<Order><Key><Shop>{shop}</Shop><No>{number}</No></Key></Order>"


def joined_text(body: Element):
    return "".join(body.find("Key").itertext())


@pytest.mark.parametrize("settings", [{}, {"in_doubt": "run", "concurrency": 2}])
def test_message_with_an_earlier_key_waits_for_a_decision(tmp_path, settings):
    url, history_url, booked = f"embedded:?store={tmp_path}/broker.db", f"sqlite:{tmp_path}/history.db", []

    def worker_with(id_from):
        worker = Worker(url, history=history_url)

        @worker.trigger("in", name="orders", id_from=id_from, **settings)
        def book(body: str):
            booked.append(body)

        return worker

    with connect(url) as connection, open_history(history_url) as history:
        with worker_with(joined_text):
            connection.send("in", order(1, 23))
            wait_until(lambda: booked)
        with worker_with("xpath:Key"):
            for key in ((1, 23), (12, 3), (4, 56), (45, 6), (4, 56)):
                connection.send("in", order(*key))
            resent, other = "<Key><Shop>1</Shop><No>23</No></Key>", "<Key><Shop>12</Shop><No>3</No></Key>"
            wait_until(lambda: len(booked) == 3 and history.get("orders", resent) and history.get("orders", other))
            assert history.get("orders", other).reason == "key_changed"
            for key, decision in ((resent, "--duplicate"), (other, "--new")):
                assert main(["in-doubt", "decide", key, decision, "--trigger", "orders", "--history", history_url]) == 0
        with worker_with("xpath:Key"):
            wait_until(lambda: len(booked) == 4)
    assert sorted(booked) == sorted(order(*key) for key in ((1, 23), (12, 3), (4, 56), (45, 6)))
