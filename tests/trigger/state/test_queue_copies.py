"""A trigger on a wildcard or a list runs each queue's copy of a message. The property `in` imitates the broker's header."""

from uuid import uuid4

import pytest

from jmsclient import Delivery, Message, Queue, Status, Worker, connect
from jmsclient.history import open_history
from jmsclient.message import PlainContent
from jmsclient.message.dead_letter import FIRST_QUEUE, TRIGGER
from jmsclient.message.envelope import EnvelopeContent
from jmsclient.message.wildcards import names_several
from jmsclient.trigger.sending.dead_letters import dead_letter_id
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-32")
SOURCE = "orders.*"


class Shop:
    def __init__(self, connection, url, history):
        self.connection, self.url, self.history, self.runs, self.fails = connection, url, history, [], False

    def route(self, message: Message) -> None:
        assert not self.fails
        self.runs.append(message.destination.name)

    def worker(self, **settings):
        worker = Worker(self.url, history=self.history)
        worker.trigger(SOURCE, name="route", **settings)(self.route)
        return worker

    def deliver(self, *queues, message="order"):
        for queue in queues:
            self.connection.send(SOURCE, message, properties={"uuid": "17", "in": queue})
        wait_until(lambda: not self.connection.administration.messages(SOURCE))


@pytest.fixture
def shop(tmp_path, monkeypatch):
    for kind in (PlainContent, EnvelopeContent):

        def header(content, name, original=kind.header):
            queue = content.properties().get("in")
            return Queue(queue).address if name == "destination" and queue else original(content, name)

        monkeypatch.setattr(kind, "header", header)
    monkeypatch.setattr("jmsclient.trigger.lane.is_classic", lambda *_: True)
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection, open_history(f"sqlite:{tmp_path}/history.db", namespace="default") as history:
        yield Shop(connection, url, history)


@pytest.mark.parametrize("name", ["a.>", "a.*", "a.#", "#", "a/+/b", "a,b"])
def test_wildcards_and_lists_name_several_queues(name):
    assert names_several(name)


@pytest.mark.parametrize("name", ["a", "a#1", "c++", "a::b", "a?option=1,2"])
def test_other_names_name_one_queue(name):
    assert not names_several(name)


@pytest.mark.parametrize("settings", [{}, {"concurrency": 4}])
@pytest.mark.parametrize(
    "queues", [["orders.a", "orders.b"], ["orders.a,other.c,orders.b"] * 2], ids=["own queue", "list of the sender"]
)
def test_each_copy_runs_once(shop, queues, settings):
    with shop.worker(**settings):
        shop.deliver(*queues, *queues)
    assert sorted(shop.runs) == ["orders.a", "orders.b"]


def test_id_from_runs_a_key_once(shop):
    with shop.worker(id_from="properties.uuid"):
        shop.deliver("orders.a", "orders.b")
    assert shop.runs == ["orders.a"]


@pytest.mark.parametrize("queue", ["orders.a", "orders.a,orders.b"])
def test_entry_without_a_queue_still_counts(shop, queue):
    shop.history.complete("route", "17", source="uuid", token="a")
    with shop.worker():
        shop.deliver(queue)
    assert shop.runs == []


def test_resolver_gets_the_id_without_the_queue(shop):
    ids = []
    shop.history.claim("route", "17@orders.a", source="uuid", lease=0)
    with shop.worker(resolver=lambda request: ids.append(request.id) or Status.DUPLICATE):
        shop.deliver("orders.a")
    assert (ids, shop.runs) == (["17"], [])


@pytest.mark.slow
def test_first_queue_travels_with_a_parked_copy_and_its_dead_letter(shop):
    shop.history.claim("route", "17@orders.a", source="uuid", lease=0)
    with shop.worker():
        shop.deliver("orders.a", "orders.b")
        shop.fails = True
        shop.history.decide("route", "17@orders.a", "new", "operator")
        letter = shop.connection.create_session().create_consumer("DLQ").receive(TIMEOUT)
        assert dead_letter_id(letter) == ("17@orders.a", "uuid")
        shop.fails = False
        shop.deliver("orders.b", message=letter)  # a requeue can change the destination
        shop.deliver("orders.a")
    assert shop.runs == ["orders.b", "orders.b"]


@pytest.mark.parametrize("target", [SOURCE, f"orders.b::{SOURCE}"])
def test_dead_letter_that_returns_to_the_wildcards_own_queue_shows_its_first_queue(shop, target):
    shop.fails = True
    with shop.worker():
        shop.deliver("orders.a")
        letter = shop.connection.create_session().create_consumer("DLQ").receive(TIMEOUT)
        shop.fails = False
        shop.deliver(target, message=letter)
    assert shop.runs == ["orders.a"]


@pytest.mark.rule("TR-78")
@pytest.mark.parametrize(("queue", "parked"), [("orders.north", 1), ("orders.south", 0)])
def test_key_may_be_sent_to_another_queue_of_the_wildcard_but_not_to_its_own(shop, queue, parked):
    def put_back(delivery: Delivery):
        delivery.send(queue, "order", properties={"uuid": "17"})

    shop.route = put_back
    with shop.worker() as worker:
        shop.deliver("orders.north")
        assert worker.triggers["route"].counters["parked"] == parked


def test_comma_is_part_of_one_queues_name_on_other_brokers(jms):
    runs = []
    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders,eu")
    def book(message: Message):
        runs.append(message.destination.name)

    jms.run(worker)
    for _ in range(2):
        jms.send("orders,eu", "order", properties={"uuid": "17"})
    jms.settled()
    assert runs == ["orders,eu"]


@pytest.mark.rule("TR-78")
@pytest.mark.parametrize("queue", ["orders,eu", "orders.*"])
def test_put_back_is_parked_if_the_broker_takes_the_name_for_one_queue(jms, queue):
    worker = Worker(history="sqlite:history.db")

    @worker.trigger(queue)
    def put_back(delivery: Delivery):
        delivery.send(queue, delivery.message)

    jms.run(worker)
    jms.send(queue, "order", properties={"uuid": "17"})
    jms.settled()
    assert len(jms.in_doubt) == 1


def test_first_queue_of_another_triggers_dead_letter_does_not_count(shop):
    with shop.worker():
        for queue in ("orders.a", "orders.b"):
            letter = {"uuid": "17", "in": queue, TRIGGER: "other", FIRST_QUEUE: "intake.north"}
            shop.connection.send(SOURCE, "order", properties=letter)
        shop.deliver()
    assert shop.runs == ["orders.a", "orders.b"]
