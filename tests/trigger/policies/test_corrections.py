"""A correction that runs takes over its key, so that a later retry of its first version does not run too."""

from uuid import uuid4

import pytest

from jmsclient import Worker, connect
from jmsclient.history import open_history
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-47")


class Shop:
    def __init__(self, connection, key):
        self.connection, self.key, self.catalogue, self.runs = connection, key, {"tea"}, []

    def book(self, order: dict) -> None:
        assert order["item"] in self.catalogue
        self.runs.append(order["item"])

    def order(self, item):
        self.connection.send("orders", {"id": self.key, "item": item}, properties={"uuid": self.key})
        self.settle()

    def dead_letter(self):
        with self.connection.create_session() as session:
            return session.create_consumer("DLQ", prefetch=0).receive(TIMEOUT)

    def requeue(self, letter):
        self.connection.send("orders", letter)
        self.settle()

    def settle(self):
        wait_until(lambda: not self.connection.administration.messages("orders"))


@pytest.fixture(params=[("17", "body.id"), ("17", None), ("17" * 100, "body.id")], ids=["id_from", "uuid", "long key"])
def shop(request, tmp_path):
    key, id_from = request.param
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection:
        shop = Shop(connection, key)

        def worker(history):
            worker = Worker(url, history=history)
            worker.trigger("orders", name="book", id_from=id_from)(shop.book)
            return worker

        shop.worker = worker
        yield shop


@pytest.fixture
def history(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db", namespace="default") as history:
        yield history


def run_parked(history):
    [parked] = history.in_doubt()
    history.decide("book", parked.id, "new", "operator", source=parked.source)


@pytest.mark.slow
def test_first_version_is_parked_after_its_correction_has_run(shop, history):
    with shop.worker(history):
        shop.order("milk")
        shop.order("tea")
        run_parked(history)
        wait_until(lambda: shop.runs)
        shop.catalogue.add("milk")
        shop.requeue(shop.dead_letter())
        shop.order("tea")
        assert (shop.runs, [parked.reason for parked in history.in_doubt()]) == (["tea"], ["id_reused"])
        run_parked(history)  # an operator who wants both decides once more
        wait_until(lambda: shop.runs == ["tea", "milk"])


@pytest.mark.slow
def test_correction_that_has_failed_still_runs_after_its_retry(shop, history):
    with shop.worker(history):
        shop.order("milk")
        first = shop.dead_letter()
        shop.order("rice")
        run_parked(history)
        correction = shop.dead_letter()
        shop.catalogue |= {"milk", "rice"}
        shop.requeue(first)
        shop.requeue(correction)
        wait_until(lambda: shop.runs)
    assert shop.runs == ["rice"]


def test_first_version_is_dead_lettered_again_without_a_durable_history(shop):
    with shop.worker("memory:"):
        shop.order("milk")
        first = shop.dead_letter()
        shop.order("tea")
        shop.requeue(shop.dead_letter())
        shop.catalogue.add("milk")
        shop.requeue(first)
        assert (shop.runs, shop.dead_letter().properties["JMS_jmsclient_reason"]) == (["tea"], "in_doubt: id_reused")


@pytest.mark.parametrize(("pause", "parked"), [(100, ["id_reused"]), (0, [])])
def test_older_dead_letter_is_parked_if_its_key_failed_again_after_its_entry_expired(jms, pause, parked):
    worker = Worker(history="sqlite:history.db")
    worker.trigger("orders", id_from="body.id", history_ttl=60)(lambda: 1 / 0)
    jms.run(worker)
    jms.send("orders", {"id": 17})
    [older] = jms.dead_letters
    jms.clock.advance(pause)
    jms.send("orders", {"id": 17} if pause else older)
    assert len(jms.dead_letters) == 2
    jms.send("orders", older)
    assert [message.reason for message in jms.in_doubt] == parked


def test_older_dead_letter_is_parked_although_history_ttl_was_raised(jms):
    def run_with(history_ttl):
        worker = Worker(history="sqlite:history.db")
        worker.trigger("orders", id_from="body.id", history_ttl=history_ttl)(lambda: 1 / 0)
        jms.run(worker)
        return worker

    worker = run_with(60)
    jms.send("orders", {"id": 17})
    [older] = jms.dead_letters
    jms.clock.advance(100)
    jms.send("orders", {"id": 17})
    assert len(jms.dead_letters) == 2
    worker.stop()
    run_with(3600)
    jms.send("orders", older)
    assert [message.reason for message in jms.in_doubt] == ["id_reused"]
