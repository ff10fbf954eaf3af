"""Tests sends to a name that belongs to a topic or to another address's queue, which Artemis would confirm and not deliver."""

import json
import secrets
import sqlite3
from contextlib import closing

import pytest

from jmsclient import Delivery, InvalidDestinationError, Message, Queue, Topic, Worker, connect
from jmsclient.outbox import Outbox
from tests.support.brokers.artemis import BLIND
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("IF-26")]


def stored(connection, queue):
    return connection.create_session().create_consumer(queue).receive(TIMEOUT).body


def test_send_to_a_topics_bare_name_is_refused_and_creates_no_queue(artemis_url):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url) as connection, connection.create_session().create_consumer(Topic(name)) as subscriber:
        for _ in range(2):
            with pytest.raises(InvalidDestinationError, match=f"not a queue but a topic.* send to topic:///{name}"):
                connection.send(name, "order")
        connection.send(Topic(name), "news")
        assert subscriber.receive(TIMEOUT).body == "news"
        assert connection.administration._control.list_all("listQueues", "name", name) == []


def test_send_to_the_bare_name_of_a_topic_without_subscribers_is_refused(artemis_url):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url) as connection:
        connection.administration.create_topic(name)
        with pytest.raises(InvalidDestinationError, match="not a queue but a topic"):
            connection.send(name, "order")


def create_queue(connection, name, address):
    definition = {"name": name, "address": address, "routing-type": "ANYCAST", "auto-create-address": True}
    connection.administration._control.call("broker", "createQueue", json.dumps(definition))


@pytest.mark.parametrize("route", ["divert", "queue"])
def test_bare_name_of_another_addresss_queue_is_refused_until_it_leads_somewhere(artemis_url, route):
    name = "q" + secrets.token_hex(4)
    with connect(artemis_url) as connection:
        create_queue(connection, name, f"{name}.billing")
        for _ in range(2):
            with pytest.raises(InvalidDestinationError, match=f"send to '{name}.billing::{name}'"):
                connection.send(name, "lost")
        if route == "divert":
            divert = {"name": f"{name}.divert", "address": name, "forwarding-address": f"{name}.billing"}
            connection.administration._control.call("broker", "createDivert", json.dumps(divert))
        else:
            create_queue(connection, f"{name}.own", name)
        connection.send(name, "order")
        assert stored(connection, f"{name}.billing::{name}" if route == "divert" else f"{name}::{name}.own") == "order"


def test_outbox_keeps_a_message_for_a_subscriptions_queue(artemis_url, tmp_path, events):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url, client_id=name) as connection, closing(Outbox(f"sqlite:{tmp_path}/shop.db")) as outbox:
        outbox.create_tables()
        subscriber = connection.create_session().create_durable_consumer(Topic(name), "rates")
        with closing(sqlite3.connect(tmp_path / "shop.db")) as database, database:
            outbox.send(f"{name}::{name}.rates", "order", connection=database)
        with subscriber, outbox.relay(connection):
            wait_until(lambda: any("not a queue but a topic" in event.text for event in events))
        assert outbox.backlog()


@pytest.mark.parametrize("prefix", ["t", BLIND])
@pytest.mark.parametrize("kind", [Queue, Topic])
def test_reply_reaches_a_queue_or_topic_even_if_browsing_is_forbidden(artemis, prefix, kind):
    name = prefix + secrets.token_hex(4)
    worker = Worker(artemis.url, history=None)

    @worker.trigger(f"requests.{name}")
    def echo(message: Message, delivery: Delivery):
        delivery.reply(message)

    with connect(artemis.url) as connection, worker:
        replies = connection.create_session().create_consumer(kind(name))
        connection.send(f"requests.{name}", "tea", reply_to=Queue(name))
        assert replies.receive(TIMEOUT).text == "tea"


def test_reply_to_a_queue_gives_a_topic_of_the_same_name_no_copy(artemis):
    name = "t" + secrets.token_hex(4)
    worker = Worker(artemis.url, history=None)

    @worker.trigger(f"requests.{name}")
    def echo(message: Message, delivery: Delivery):
        delivery.reply(message)

    with connect(artemis.url) as connection, worker:
        connection.administration.create_topic(name)
        connection.administration._control.call("broker", "updateAddress", name, "ANYCAST,MULTICAST")
        connection.send(name, "order")
        replies, subscriber = (connection.create_session().create_consumer(kind(name)) for kind in (Queue, Topic))
        connection.send(f"requests.{name}", "tea", reply_to=Queue(name))
        assert [replies.receive(TIMEOUT).text for _ in range(2)] == ["order", "tea"]
        connection.send(Topic(name), "news")
        assert subscriber.receive(TIMEOUT).text == "news"


def test_reply_to_a_missing_queue_is_stored_if_browsing_is_forbidden(artemis):
    name = BLIND + secrets.token_hex(4)
    worker = Worker(artemis.url, history=None)

    @worker.trigger(f"requests.{name}")
    def echo(message: Message, delivery: Delivery):
        delivery.reply(message)
        delivery.send(f"replied.{name}", "")

    with connect(artemis.url) as connection, connection.create_session() as session:
        connection.send(f"requests.{name}", "tea", reply_to=name)
        with worker:
            assert session.create_consumer(f"replied.{name}").receive(TIMEOUT) is not None
        assert session.create_consumer(name).receive(TIMEOUT).text == "tea"
