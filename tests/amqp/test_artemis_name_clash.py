"""Tests sends to a queue that has the name of a topic, which Artemis would confirm and discard."""

import secrets
import sqlite3
from contextlib import closing

import pytest

from jmsclient import InvalidDestinationError, Topic, connect
from jmsclient.outbox import Outbox
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("IF-26")]


def test_send_to_a_queue_with_a_topics_name_is_refused(artemis_url):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url) as connection, connection.create_session().create_consumer(Topic(name)) as subscriber:
        for _ in range(2):
            with pytest.raises(InvalidDestinationError, match="not a queue but a topic"):
                connection.send(name, "order")
        connection.send(Topic(name), "news")
        assert subscriber.receive(TIMEOUT).body == "news"


def test_send_to_a_queue_with_the_name_of_a_topic_without_subscribers_is_refused_or_stored(artemis_url):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url) as connection:
        connection.administration.create_topic(name)
        try:
            connection.send(name, "order")
        except InvalidDestinationError:
            return
        assert connection.create_session().create_consumer(name).receive(TIMEOUT).body == "order"


def test_outbox_keeps_a_message_for_a_queue_with_a_topics_name(artemis_url, tmp_path, events):
    name = "t" + secrets.token_hex(4)
    with connect(artemis_url) as connection, closing(Outbox(f"sqlite:{tmp_path}/shop.db")) as outbox:
        outbox.create_tables()
        subscriber = connection.create_session().create_consumer(Topic(name))
        with closing(sqlite3.connect(tmp_path / "shop.db")) as database, database:
            outbox.send(name, "order", connection=database)
        with subscriber, outbox.relay(connection):
            wait_until(lambda: any("not a queue but a topic" in event.text for event in events))
        assert outbox.backlog()
