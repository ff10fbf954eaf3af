"""Delay queues, retry loops and oversized dead letters on RabbitMQ 4.2 and 4.3 (TR-45, TR-58)."""

import secrets
from contextlib import closing

import pytest

import jmsclient
from jmsclient import Delivery, Queue, TransientError, Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.message import envelope
from jmsclient.transport.contract import RELEASE
from jmsclient.worker.worker import current_run
from tests.support.amqp.dead_letters import count, failing_worker
from tests.support.amqp.rabbitmq import broker_version, channel_to, depth, publish, reconnect, texts
from tests.support.amqp.rabbitmq_peer import delivery_marks
from tests.support.amqp.transport import wait_for
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]
kinds = pytest.mark.parametrize("kind", ["classic", "quorum"])
histories = pytest.mark.parametrize("history", [None, "memory:"])
MAX_MESSAGE_SIZE = 16 << 20


@pytest.fixture
def url(rabbitmq42_url):
    return rabbitmq42_url


@pytest.fixture
def channel(url):
    with channel_to(url) as channel:
        yield channel


def declare_loop(channel, kind):
    """Declare a queue whose dead letters return through NAME.wait, and a queue NAME.failed. Return the name."""
    name = "loop" + secrets.token_hex(4)
    for queue, to, more in ((name, f"{name}.wait", {"x-queue-type": kind}), (f"{name}.wait", name, {"x-message-ttl": 20})):
        channel.queue_declare(
            queue, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": to, **more}
        )
    channel.queue_declare(f"{name}.failed", durable=True)
    return name


def take(channel, queue, message_id):
    """Remove a message from a queue that other tests may share, and return its headers."""
    headers = []

    def arrived():
        method, properties, _ = channel.basic_get(queue)
        if method and properties.message_id == message_id:
            channel.basic_ack(method.delivery_tag)
            headers.append(properties.headers)
        return headers

    wait_until(arrived)
    return headers[0]


@kinds
@pytest.mark.parametrize("history", [None, "memory:", "sqlite:{}/history.db"], ids=["None", "memory:", "sqlite"])
def test_delayed_message_runs_once(url, channel, kind, history, tmp_path):
    name, runs = declare_loop(channel, kind), []
    worker = Worker(url, history=history and history.format(tmp_path))

    @worker.trigger(name, error_destination=f"{name}.failed", max_deliveries=1)
    def remind(body: str) -> None:
        runs.append(body)

    publish(channel, "", f"{name}.wait", "first", "second")
    with worker:
        wait_until(lambda: len(runs) >= 2)
    assert (runs, depth(channel, name), depth(channel, f"{name}.failed")) == (["first", "second"], 0, 0)


def test_delayed_message_runs_as_a_copy_with_a_reliable_flag_under_a_memory_history(url, channel):
    name, counts = declare_loop(channel, "classic"), []
    worker = Worker(url, history="memory:")

    @worker.trigger(name)
    def remind(delivery: Delivery) -> None:
        counts.append(delivery.delivery_count)

    with worker, jmsclient.connect(url) as connection:
        connection.send(f"{name}.wait", "sent after the start")
        wait_until(lambda: counts)
    assert (counts, depth(channel, name)) == ([1], 0)


@kinds
@pytest.mark.parametrize("concurrency", [1, 4])
def test_delayed_message_is_in_doubt_after_reconnect_during_handler(url, channel, kind, concurrency):
    name, runs = declare_loop(channel, kind), []
    worker = Worker(url)

    @worker.trigger(name, error_destination=f"{name}.failed", concurrency=concurrency)
    def remind(delivery: Delivery) -> None:
        runs.append(delivery.message.body)
        reconnect(current_run(worker).transport._first)

    publish(channel, "", f"{name}.wait", "first")
    with worker:
        assert take(channel, f"{name}.failed", "first")["JMS_jmsclient_reason"] == "in_doubt: redelivered"
    assert runs == ["first"]


@kinds
@pytest.mark.parametrize("delayed", [False, True])
def test_imitation_marks_deliveries_as_the_broker_does(url, channel, connect, kind, delayed):
    name = declare_loop(channel, kind)
    publish(channel, "", f"{name}.wait" if delayed else name, "first")
    receiver, sink = connect(url).receive(destination=Queue(name))
    for delivery in (1, 2):
        receiver.request(1)
        arrival = wait_for(sink, delivery)[-1]
        is_first, annotations = delivery_marks(broker_version(url), kind, delayed=delayed, released=delivery == 2)
        assert arrival.content.is_first_acquirer == is_first
        assert {key for key in arrival.content.annotations() if key.endswith(("-count", "-deaths"))} == set(annotations)
        assert kind == "classic" or arrival.delivery_count == 1
        receiver.settle([arrival], RELEASE)


def test_suspended_worker_leaves_delayed_messages_to_a_healthy_one(url, channel, tmp_path):
    name, orders, runs = declare_loop(channel, "quorum"), [str(number) for number in range(20)], []
    sick, healthy = (Worker(url, history=f"sqlite:{tmp_path}/history.db") for _ in range(2))

    @sick.trigger(name, name="book", concurrency=4, on_retry_failure="suspend")
    def fail(order: str) -> None:
        raise TransientError("no database")

    @healthy.trigger(name, name="book")
    def book(order: str) -> None:
        runs.append(order)

    publish(channel, "", f"{name}.wait", *orders)
    with sick:
        wait_until(lambda: sick.triggers["book"].state == "suspended")
        with healthy:
            wait_until(lambda: len(runs) >= len(orders))
    assert sorted(runs) == sorted(orders)


class Unavailable(MemoryHistory):
    def exchange(self, commands):
        raise HistoryUnavailableError("the test has turned it off")


def test_delayed_message_is_in_doubt_while_history_is_unavailable(url, channel):
    name = declare_loop(channel, "classic")
    publish(channel, "", f"{name}.wait", "first")
    settings = {"history_unavailable": "run", "in_doubt": "dead_letter", "error_destination": f"{name}.failed"}
    with failing_worker(url, name, Unavailable(), **settings):
        assert take(channel, f"{name}.failed", "first")["JMS_jmsclient_reason"] == "in_doubt: redelivered"


@kinds
@histories
def test_max_deliveries_ends_a_retry_loop(url, channel, kind, history):
    name, rounds = declare_loop(channel, kind), []
    worker = Worker(url, history=history)

    @worker.trigger(name, error_destination=f"/dlx/{name}", name="book", max_deliveries=3)
    def book(delivery: Delivery) -> None:
        rounds.append(delivery.message.properties.get("JMS_jmsclient_rounds"))
        raise KeyError("price")

    publish(channel, "", name, name)
    with worker:
        wait_until(lambda: count(worker, "dead_lettered") == 3)
        assert take(channel, "DLQ", name)["JMS_jmsclient_reason"] == "delivery_limit"
    assert rounds == [None, 1, 2]


def publish_largest(channel, name):
    """Publish a message that the broker accepts, but not with the properties of a dead letter. Then publish a small one."""
    import pika

    channel.basic_publish("", name, b"a" * (MAX_MESSAGE_SIZE - 100), pika.BasicProperties("text/plain", message_id="large"))
    publish(channel, "", name, "small")


def test_oversized_dead_letter_is_parked_with_reason(url, channel, tmp_path):
    name, history = declare_loop(channel, "classic"), f"sqlite:{tmp_path}/history.db"
    publish_largest(channel, name)
    with failing_worker(url, name, history, error_destination=f"{name}.failed") as worker:
        take(channel, f"{name}.failed", "small")
        wait_until(lambda: count(worker, "parked"))
    with closing(open_history(history)) as opened:
        (parked,) = opened.in_doubt("book")
    content = envelope.decode(parked.envelope)
    assert (len(content.body()), depth(channel, name)) == (MAX_MESSAGE_SIZE - 100, 0)
    assert content.properties()["JMS_jmsclient_error_type"] == "KeyError"
    assert str(MAX_MESSAGE_SIZE) in content.properties()["JMS_jmsclient_copy_refused"]


def test_oversized_dead_letter_is_held_without_durable_history(url, channel, events):
    name = declare_loop(channel, "classic")
    publish_largest(channel, name)
    with failing_worker(url, name, error_destination=f"{name}.failed"):
        wait_until(lambda: texts(events, "dead_letter_failed"))
        take(channel, f"{name}.failed", "small")
    assert "durable history" in texts(events, "error_destination_refused")[-1]
    take(channel, name, "large")
