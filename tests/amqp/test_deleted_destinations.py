"""Tests sends that cross the deletion of their queue or exchange on real brokers. `test_crossing_frames.py` varies the timing."""

import secrets
from contextlib import suppress

import pytest

from jmsclient import Delivery, JmsClientError, Worker, connect
from jmsclient.errors import ResourceAllocationError, SendError
from jmsclient_amqp.links.sender import AmqpSender
from tests.support.amqp.rabbitmq import channel_to, texts
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("IF-43"), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]
SLOW = 1000
"""The broker's bytes per second. A detach then takes about a tenth of a second, which is enough for a send to cross it."""


@pytest.fixture
def name():
    return "q" + secrets.token_hex(4)


def receive_texts(consumer, count):
    return [consumer.receive(TIMEOUT).text for _ in range(count)]


@pytest.mark.parametrize("is_at_limit", [False, True])
@pytest.mark.parametrize("has_other_sender", [False, True])
def test_send_to_deleted_queue_harms_no_later_send(rabbitmq42_url, start_proxy, name, events, has_other_sender, is_at_limit):
    proxy = start_proxy(rabbitmq42_url)
    with connect(rabbitmq42_url) as owner, connect(proxy.url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer(name)
        owner.create_session().create_producer(name).send_many(["1", "2"])
        late = session.create_producer(replies := owner.create_session().create_temporary_queue())
        late.send("in time")
        if has_other_sender:
            (healthy := session.create_producer(name)).send("before")
        idle_sessions = []
        with suppress(ResourceAllocationError):
            while is_at_limit:
                idle_sessions.append(connection.create_session())
        proxy.slow(SLOW)
        replies.delete()
        with pytest.raises(JmsClientError):
            late.send("late")
        proxy.slow(None)
        (healthy if has_other_sender else session.create_producer(name)).send("after")
        expected = ["1", "2", "before", "after"] if has_other_sender else ["1", "2", "after"]
        assert receive_texts(consumer, len(expected)) == expected
    assert texts(events, "link_lost") == []


@pytest.mark.parametrize("broker", ["rabbitmq", "rabbitmq42"])
def test_sends_to_deleted_exchange_harm_no_later_send(request, name, events, broker):
    url = request.getfixturevalue(f"{broker}_url")
    with connect(url) as connection, channel_to(url) as channel:
        session = connection.create_session()
        consumer = session.create_consumer(name)
        channel.exchange_declare(name, "fanout")
        channel.queue_bind(name, name)
        late = session.create_producer(f"/exchange{'s' * (broker != 'rabbitmq')}/{name}/key")
        late.send("before")
        channel.exchange_delete(name)
        with pytest.raises(JmsClientError):
            late.send_many(["late"] * 20)
        session.create_producer(name).send("after")
        assert receive_texts(consumer, 2) == ["before", "after"]
    assert texts(events, "link_lost") == []


@pytest.mark.parametrize("outbox", [False, True])
@pytest.mark.parametrize("broker", ["broker_j", "rabbitmq42"])
def test_late_reply_harms_no_later_reply(request, start_proxy, name, events, broker, outbox):
    url = request.getfixturevalue(f"{broker}_url")
    if broker == "broker_j":
        with connect(url) as connection:
            connection.administration.create_queue(name)
    proxy = start_proxy(url)
    worker = Worker(proxy.url, history="memory:")

    @worker.trigger(name, prefetch=10, outbox=outbox)
    def quote(article: str, delivery: Delivery) -> None:
        if article == "late":
            proxy.slow(SLOW)
            abandoned.delete()
        delivery.reply(article)

    with connect(url) as connection, worker:
        session = connection.create_session()
        abandoned, replies = session.create_temporary_queue(), session.create_temporary_queue()
        consumer = session.create_consumer(replies)
        for article, reply_to in [("tea", abandoned), ("tea", replies), ("late", abandoned), ("coffee", replies)]:
            connection.send(name, article, reply_to=reply_to)
        wait_until(lambda: texts(events, "reply_dropped"))
        proxy.slow(None)
        assert receive_texts(consumer, 2) == ["tea", "coffee"]
        wait_until(lambda: worker.triggers[name].counters["completed"] == 4)
    assert texts(events, "link_lost") == []


def test_queue_deleted_before_a_senders_first_message_is_declared_again(rabbitmq42_url, name, monkeypatch):
    real_open = AmqpSender.open

    def open_and_delete(sender, deadline):
        monkeypatch.setattr(AmqpSender, "open", real_open)
        sender.open(deadline)
        connection.administration.delete_destination(name)

    with connect(rabbitmq42_url) as connection:
        session = connection.create_session()
        producer = session.create_producer(name)
        monkeypatch.setattr(AmqpSender, "open", open_and_delete)
        with pytest.raises(SendError, match="released"):
            producer.send("refused")
        producer.send("stored")
        assert receive_texts(session.create_consumer(name), 1) == ["stored"]


@pytest.mark.parametrize("prefix", ["jmsclient.temporary.", "amq.gen-", "amq.dyn-"])
def test_reply_to_a_missing_temporary_queue_is_dropped(rabbitmq42_url, name, events, prefix):
    import pika

    worker = Worker(rabbitmq42_url)

    @worker.trigger(name)
    def answer(delivery: Delivery):
        delivery.reply("late")

    with worker:
        with channel_to(rabbitmq42_url) as channel:
            channel.basic_publish("", name, b"request", pika.BasicProperties(reply_to=prefix + name))
        wait_until(lambda: worker.triggers[name].counters["completed"] == 1)
    assert len(texts(events, "reply_dropped")) == 1
