"""Connections that break at a commit. JVM_URL and AMQP_URL lead to the same broker."""

import os
import uuid

import pytest

from jmsclient import ConnectionLostError, Delivery, Status, Worker, WorkerOptions, connect
from jmsclient.history import open_history
from jmsclient_jvm.slot import Slot
from tests.acceptance import network
from tests.support.waiting import wait_until

URL = os.environ["JVM_URL"]


@pytest.fixture
def run(monkeypatch, tmp_path):
    def run(orders, *, commits=False, sender=URL, **settings):
        """Break the first commit, and return the runs and the reasons of the parked messages."""
        name, runs, commit = f"q{uuid.uuid4().hex}", [], Slot.commit
        source = f"topic:///{name}" if "subscription" in settings else name

        def break_commit(slot):
            monkeypatch.setattr(Slot, "commit", commit)
            if not commits:
                network.cut()
            commit(slot)
            network.cut()
            raise ConnectionLostError("the answer was lost")

        def book(delivery: Delivery):
            if not runs:
                monkeypatch.setattr(Slot, "commit", break_commit)
            runs.append(delivery.message.properties["uuid"])

        def book_all(deliveries: list[Delivery]):
            for delivery in deliveries:
                book(delivery)

        if source != name:
            with connect(URL, client_id=name) as connection:
                connection.create_session().create_durable_consumer(source, settings["subscription"]).close()
        with connect(sender) as connection:
            for order in orders:
                connection.send(source, order, properties={"uuid": order})
        with open_history(f"sqlite:{tmp_path}/history.db") as history:
            worker = Worker(URL, history=history, options=WorkerOptions(client_id=name))
            worker.trigger(source, transacted=True, **settings)(book_all if "batch" in settings else book)
            with worker:
                wait_until(lambda: orders[-1] in runs)
            return "".join(runs), [parked.reason for parked in history.in_doubt()]

    return run


@pytest.mark.parametrize(
    "settings", [{}, {"batch": 3}, {"resolver": lambda request: Status.NEW}, {"subscription": "billing", "adopt": "unshared"}]
)
def test_returned_message_runs_again_in_order(run, settings):
    assert run("abc", lease=600, **settings) == ("aabc", [])


def test_senders_repeat_of_a_committed_message_is_parked(run):
    assert run("aab", commits=True, lease=2) == ("ab", ["abandoned"])


def test_message_from_an_amqp_sender_is_parked(run):
    assert run("ab", sender=os.environ["AMQP_URL"], lease=2) == ("ab", ["abandoned"])
