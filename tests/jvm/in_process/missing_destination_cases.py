"""A worker meets the destination MISSING, which the broker does not create. `test_missing_destinations.py` runs these cases."""

import os
import uuid

import pytest

from jmsclient import ConfigurationError, Delivery, Message, Worker, connect
from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from tests.support.waiting import TIMEOUT, wait_until

URL, MISSING, ERROR = os.environ["JVM_URL"], os.environ["MISSING"], os.environ["ERROR"]


@pytest.fixture(scope="module")
def connection():
    with connect(URL) as connection:
        yield connection


@pytest.fixture
def queue():
    return f"live.{uuid.uuid4().hex}"


@pytest.fixture
def worker(tmp_path):
    return Worker(URL, name="shop", history=f"sqlite:{tmp_path / 'history.db'}")


@pytest.mark.parametrize("scheme", ["queue", "topic"])
def test_send_is_refused(connection, scheme):
    with pytest.raises(ConfigurationError, match=MISSING) as caught:
        connection.send(f"{scheme}:///{MISSING}", "order")
    assert type(caught.value).__name__ == ERROR


@pytest.mark.parametrize(("scheme", "body", "transacted"), [("queue", "price?", False), ("topic", {"price": "?"}, True)])
def test_request_is_dead_lettered_with_its_missing_reply_address(connection, worker, queue, scheme, body, transacted):
    runs = []
    if not transacted:
        worker = Worker(URL, history="memory:")  # a durable history would park the request

    @worker.trigger(queue, error_destination=f"{queue}.failed", transacted=transacted)
    def answer(request: Message, delivery: Delivery):
        runs.append(request)
        delivery.reply("17")

    connection.send(queue, body, reply_to=f"{scheme}:///{MISSING}")
    with worker, connection.create_session() as session:
        letter = session.create_consumer(f"{queue}.failed").receive(TIMEOUT)
    assert letter.properties["JMS_jmsclient_error_type"] == ERROR
    assert letter.reply_to.address == f"{scheme}:///{MISSING}"
    assert len(runs) == 1


def test_request_is_parked_with_its_missing_reply_address(connection, tmp_path, worker, queue):
    runs = []

    @worker.trigger(queue)
    def answer(request: str, delivery: Delivery):
        runs.append(request)
        delivery.reply("17")

    connection.send(queue, "price?", reply_to=MISSING)
    with open_history(f"sqlite:{tmp_path / 'history.db'}", namespace="shop") as history, worker:
        [parked] = wait_until(history.in_doubt)
    assert (parked.reason, runs) == ("send_in_doubt", ["price?"])
    assert decode(parked.envelope).header("reply_to") == f"queue:///{MISSING}"


def test_outbox_keeps_the_reply_as_refused(connection, worker, queue):
    @worker.trigger(queue, outbox=True)
    def answer(request: str, delivery: Delivery):
        delivery.reply("17")

    connection.send(queue, "price?", reply_to=MISSING)
    with worker:
        (relay,) = worker.relays.values()
        wait_until(lambda: any(backlog.refused for backlog in relay.backlog))
        assert relay.sent == 0


def test_missing_error_destination_does_not_block_the_trigger(connection, worker, queue):
    booked = []

    @worker.trigger(queue, error_destination=MISSING)
    def book(order: str):
        booked.append(int(order))

    for order in ("bad", "17"):
        connection.send(queue, order)
    with worker:
        wait_until(lambda: booked)
        counters = worker.triggers[queue].counters
    assert booked == [17]
    assert counters["dead_lettered"] + counters["parked"] == 1
