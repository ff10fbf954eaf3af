"""Universal Messaging's publishing pause, against `PausedRealm.java`. No code of the vendor runs, and no socket is opened."""

import uuid

import jpype
import pytest

from jmsclient import Delivery, DestinationPausedError, Worker, connect
from jmsclient.trigger.policies import failures
from tests.support.waiting import TIMEOUT, wait_until

URL = "nsp://127.0.0.1?factory=realm&jndi.java.naming.factory.initial=PausedRealm"


def refuse_commits(count):
    jpype.JClass("PausedRealm").refusals.set(count)


class Shop:
    def __init__(self, connection, history):
        self.connection, self.history, self.queue, self.runs = connection, history, f"q{uuid.uuid4().hex}", 0
        refuse_commits(0)
        connection.send(self.queue, "order")

    def worker(self, fails_after=None, **settings):
        worker = Worker(URL, history=settings.pop("history", self.history))

        @worker.trigger(self.queue, max_deliveries=2, error_destination=f"{self.queue}.out", **{"transacted": True, **settings})
        def book(delivery: Delivery):
            self.runs += 1
            if fails_after and self.runs > fails_after:
                raise ValueError("no stock")
            delivery.send(f"{self.queue}.out", "invoice")

        return worker

    def result(self):
        """Return "invoice", or "order" for a dead letter."""
        return self.connection.create_session().create_consumer(f"{self.queue}.out").receive(TIMEOUT).text


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(failures, "SEND_RETRY_DELAY", 0.01)
    monkeypatch.setattr(failures, "rollback_delay", lambda item: 0.0)
    with connect(URL) as connection:
        yield Shop(connection, f"sqlite:{tmp_path}/history.db")


def test_send_raises_during_a_pause(shop):
    refuse_commits(1000)
    with pytest.raises(DestinationPausedError):
        shop.connection.send(shop.queue, "order")


@pytest.mark.parametrize(
    "settings", [{}, {"concurrency": 3, "id_from": lambda message: message.text}, {"history": None}, {"transacted": False}]
)
def test_pause_outlasts_the_delivery_limit(shop, settings):
    refuse_commits(5)
    with shop.worker(**settings):
        assert shop.result() == "invoice"


def test_next_worker_runs_a_message_that_a_pause_took_past_the_limit(shop):
    refuse_commits(100_000)
    with shop.worker():
        wait_until(lambda: shop.runs > 4)
    refuse_commits(0)
    with shop.worker():
        assert shop.result() == "invoice"


def test_failures_after_a_pause_have_the_whole_limit(shop):
    refuse_commits(5)
    with shop.worker(fails_after=5, on_error="redeliver"):
        assert (shop.result(), shop.runs) == ("order", 5 + 2)
