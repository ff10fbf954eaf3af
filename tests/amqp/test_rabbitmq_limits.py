"""A quorum queue's consumer timeout and other limits on a real RabbitMQ. `.ci/run --full` repeats these tests on version 4.3."""

import secrets
import threading
import time

import pytest

from jmsclient import AcknowledgeMode, ResourceAllocationError, SendError, Worker, connect
from jmsclient.jms.receiving import failure_tracker
from jmsclient.message.dead_letter import DeadLetterRecord
from tests.support.amqp.rabbitmq import broker_version, channel_to, depth, publish, texts
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]
TRIGGERS = {
    "serial": {},
    "concurrent": {"concurrency": 4},
    "keyed": {"concurrency": 4, "order_by": lambda message: message.body},
    "prefetch": {"prefetch": 20},
}


@pytest.mark.full
@pytest.mark.parametrize("form", TRIGGERS)
@pytest.mark.parametrize("history", [None, "memory:"])
def test_trigger_continues_after_a_job_has_outlasted_the_consumer_timeout(rabbitmq42_url, events, form, history):
    """The long job comes through a delay queue, and must not pass for a first delivery when it returns."""
    name, runs, proceed = "jobs" + secrets.token_hex(4), [], threading.Event()
    earlier, later = [f"earlier {number}" for number in range(20)], [f"later {number}" for number in range(5)]
    worker = Worker(rabbitmq42_url, history=history)

    @worker.trigger(name, error_destination=f"{name}.failed", **TRIGGERS[form])
    def work(job: str) -> None:
        runs.append(job)
        if job == "long":
            proceed.wait(TIMEOUT)

    with channel_to(rabbitmq42_url) as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-consumer-timeout": 3000})
        delay = {"x-message-ttl": 20, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}
        channel.queue_declare(f"{name}.wait", durable=True, arguments=delay)
        channel.queue_declare(f"{name}.failed", durable=True)
        has_timeout = broker_version(rabbitmq42_url).startswith("4.3")
        with worker:
            publish(channel, "", f"{name}.wait", *earlier, "long")
            wait_until(lambda: "long" in runs)
            overdue = time.monotonic() + 4
            wait_until(lambda: not has_timeout or texts(events, "consumer_timeout") or time.monotonic() > overdue)
            publish(channel, "", name, "meanwhile")  # the broker can miss a timeout until the queue's next operation
            wait_until(lambda: not has_timeout or texts(events, "consumer_timeout"))
            proceed.set()
            publish(channel, "", name, *later)
            wait_until(lambda: set(runs) >= {"meanwhile", *later})
            is_in_doubt = has_timeout and history is None
            wait_until(lambda: depth(channel, f"{name}.failed") == int(is_in_doubt))
    assert sorted(runs) == sorted([*earlier, "long", "meanwhile", *later])


def test_move_to_a_queue_that_is_already_full_refuses_every_message(rabbitmq42_url):
    source, target = secrets.token_hex(6), secrets.token_hex(6)
    with connect(rabbitmq42_url) as connection:
        connection.administration.create_queue(target, messages_maximum=2)
        session = connection.create_session()
        with pytest.raises((SendError, ResourceAllocationError)):
            [connection.send(target, "filler") for _ in range(100)]
        sent = session.create_producer(source).send_many(["order"] * 10)
        result = connection.administration.move(source, target)
        assert result.refused
        assert [*result.done, *(message_id for message_id, _ in result.refused)] == sent
        consumer = session.create_consumer(source)
        assert {consumer.receive(TIMEOUT).message_id for _ in result.refused} == set(sent) - set(result.done)


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT])
@pytest.mark.parametrize(("limit", "releases"), [(0, 0), (3, 0), (4, 2), (None, 0)])
def test_listeners_failing_message_is_dead_lettered_at_the_delivery_limit(rabbitmq4_url, monkeypatch, mode, limit, releases):
    monkeypatch.setattr(failure_tracker, "INITIAL_REDELIVERY_DELAY", 1e-9)
    name, calls = "orders" + secrets.token_hex(4), []

    def book(message):
        calls.append(message)
        raise ConnectionRefusedError("the database is down")

    with channel_to(rabbitmq4_url) as channel, connect(rabbitmq4_url) as connection:
        arguments = {"x-queue-type": "quorum"} | ({} if limit is None else {"x-delivery-limit": limit})
        channel.queue_declare(name, durable=True, arguments=arguments)
        connection.send(name, name, persistent=False)
        for _ in range(releases):  # another consumer has used up these deliveries
            with connection.create_session(AcknowledgeMode.CLIENT) as session:
                assert session.create_consumer(name).receive(TIMEOUT) is not None
        with connection.create_session(mode) as session:
            session.create_consumer(name, listener=book)
            letters = connection.create_session().create_consumer("DLQ")
            letter = next(message for message in iter(lambda: letters.receive(TIMEOUT), None) if message.body == name)
        record = DeadLetterRecord.read(letter.properties)
        assert (record.original_destination, record.error_type) == (f"queue:///{name}", "ConnectionRefusedError")
        assert (letter.persistent, len(calls), depth(channel, name)) == (True, (20 if limit is None else limit) + 1 - releases, 0)
