"""Tests RabbitMQ with a topology that pika has declared: exchanges, streams, alarms and restricted users."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from jmsclient import AcknowledgeMode, Queue, Topic, Worker, connect
from jmsclient.errors import IllegalStateError, InvalidDestinationError, ResourceAllocationError, SendError
from jmsclient.transport.contract import NotAQueueError
from tests.support.amqp.dead_letters import count, failing_worker, receive_all
from tests.support.amqp.rabbitmq import channel_to, depth, publish, reconnect, texts
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]


@pytest.fixture
def url(rabbitmq42_url):
    return rabbitmq42_url


@pytest.fixture
def name():
    return "t" + secrets.token_hex(4)


@pytest.fixture
def channel(url, name):
    """A pika channel, on which the topic exchange `name` is declared."""
    with channel_to(url) as channel:
        channel.exchange_declare(name, "topic")
        yield channel


def bound_queue(channel, queue, exchange, key, arguments=None):
    channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_bind(queue, exchange, key)


@pytest.mark.parametrize(("broker", "key"), [("rabbitmq42", "a/b ü+#"), ("rabbitmq42", ""), ("rabbitmq", "order.created")])
def test_send_to_exchange_uses_routing_key(request, broker, name, key):
    url = request.getfixturevalue(f"{broker}_url")
    with channel_to(url) as channel, connect(url) as connection:
        channel.exchange_declare(name, "direct")
        bound_queue(channel, name, name, key)
        target = Queue(f"/exchanges/{name}/{key}".rstrip("/"))
        connection.create_session().create_producer(target).send(b"17")
        method, _, body = channel.basic_get(name, auto_ack=True)
        assert (method.exchange, method.routing_key, body) == (name, key, b"17")
        if broker == "rabbitmq":  # version 3 confirms unrouted messages
            with pytest.raises(NotAQueueError):
                connection._core.transport.check_queue(target, [], None)


def test_routing_keys_may_outnumber_session_link_limit(connection, channel, name):
    bound_queue(channel, name, name, "#")
    session = connection.create_session()
    producers = [session.create_producer(f"/exchanges/{name}/{number}") for number in range(300)]
    for producer in producers * 2:
        producer.send(b"", persistent=False)
    for producer in producers:
        producer.close()
    assert depth(channel, name) == 600


@pytest.mark.parametrize(
    ("target", "error", "text"),
    [
        ("/exchanges/{}/unbound", SendError, "routed the message to no queue"),
        ("/exchanges/{}-missing/key", InvalidDestinationError, "no exchange"),
        ("/exchanges//key", InvalidDestinationError, "expected /exchanges/NAME"),
        ("/dlx/{}", InvalidDestinationError, "error_destination"),
    ],
)
def test_unroutable_send_raises(connection, channel, name, target, error, text):
    with pytest.raises(error, match=text):
        connection.create_session().create_producer(target.format(name)).send("17")


@pytest.mark.parametrize(
    ("source", "parameters", "text"),
    [
        ("/exchanges/{0}/key", "", "is an exchange"),
        ("{0}?bind=missing/key", "", "exchange 'missing'"),
        ("{0}?bind={0}/key", "?declare=no", "no binding"),
        ("{0}?offset=first", "", "only a stream"),
        ("{0}-missing?offset=first", "?declare=no", "no stream"),
    ],
)
def test_invalid_consumer_source_is_refused(url, channel, name, source, parameters, text):
    channel.queue_declare(name, durable=True)
    with connect(url + parameters) as connection, pytest.raises(InvalidDestinationError, match=text):
        connection.create_session().create_consumer(source.format(name))


def test_trigger_declares_queue_and_bindings(url, channel, name):
    worker, ran = Worker(url), []

    @worker.trigger(Queue(name, bindings=[f"{name}/order.#", f"{name}/refund"]))
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        for key in ("order.created", "other", "refund"):
            publish(channel, name, key, key)
        wait_until(lambda: len(ran) == 2)
    assert ran == ["order.created", "refund"]


@pytest.mark.parametrize(
    ("errors", "arguments", "key"),
    [
        ("/dlx/{}", {"x-dead-letter-exchange": "{}-dlx"}, "order"),
        ("/dlx/{}", {"x-dead-letter-exchange": "{}-dlx", "x-dead-letter-routing-key": "failed"}, "failed"),
        ("/exchanges/{}-dlx", {}, "order"),
        ("/exchanges/{}-dlx/failed", {}, "failed"),
        ("/dlx/{}", {}, None),
        ("/dlx/{}", {"x-dead-letter-exchange": "{}-missing"}, None),
        ("/dlx/{}", {"x-dead-letter-exchange": "{}-dlx"}, None),
        ("/dlx/{}", {"x-dead-letter-exchange": "{}"}, None),
        ("/exchanges/{}/back", {}, None),
    ],
)
def test_dead_letter_goes_through_exchange_or_to_default_queue(url, channel, name, errors, arguments, key):
    channel.exchange_declare(f"{name}-dlx", "direct")
    bound_queue(channel, f"{name}-dead", f"{name}-dlx", key or "unused")
    bound_queue(channel, name, name, "#", {argument: value.format(name) for argument, value in arguments.items()})
    with connect(url) as connection, failing_worker(url, name, "memory:", error_destination=errors.format(name)):
        consumer = connection.create_session(AcknowledgeMode.INDIVIDUAL).create_consumer(f"{name}-dead" if key else "DLQ")
        publish(channel, name, "order", name)
        while (message := consumer.receive(20)).body != name:
            pass  # another test's dead letter
        message.acknowledge()
    assert message.properties["JMS_jmsclient_error_type"] == "KeyError"
    assert depth(channel, name) == 0


@pytest.fixture
def stream(channel, name):
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream"})
    publish(channel, "", name, *"abc")
    return name


@pytest.mark.parametrize(
    ("offset", "expected", "warns"),
    [
        ("first", "abcd", False),
        (1, "bcd", False),
        (datetime(2020, 1, 1, tzinfo=UTC), "abcd", False),
        ("next", "d", True),
        (None, "d", True),
    ],
)
def test_stream_starts_at_offset_or_warns(connection, channel, stream, events, offset, expected, warns):
    consumer = connection.create_session().create_consumer(Queue(stream, offset=offset))
    publish(channel, "", stream, "d")
    assert "".join(consumer.receive(20).body for _ in expected) == expected
    assert bool(texts(events, "stream_position")) == warns


def test_stream_redelivers_only_unacknowledged_messages(connection, channel, stream, events):
    session = connection.create_session(AcknowledgeMode.INDIVIDUAL)
    consumer = session.create_consumer(f"{stream}?offset=first")
    assert consumer.receive(20).body == "a"
    consumer.receive(20).acknowledge()
    session.recover()
    again = consumer.receive(20)
    assert (again.body, again.delivery_count) == ("a", 2)
    reconnect(connection._core.transport)
    publish(channel, "", stream, "d")
    messages = [consumer.receive(20) for _ in range(3)]
    assert [(message.body, message.delivery_count) for message in messages] == [("a", 3), ("c", 1), ("d", 1)]
    assert not texts(events, "stream_position")


@pytest.mark.parametrize("bodies", ["d", "defg"])
def test_recreated_stream_is_read_from_its_beginning(url, channel, stream, events, bodies):
    with Proxy(url) as proxy, connect(proxy.url) as connection:
        consumer = connection.create_session().create_consumer(f"{stream}?offset=first")
        assert [consumer.receive(20).body for _ in "abc"] == list("abc")
        proxy.swallow("from the broker")  # otherwise the consumer may reopen while the stream is missing, and fail
        channel.queue_delete(stream)
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
        proxy.heal()
        wait_until(lambda: texts(events, "link_back"))
        publish(channel, "", stream, *bodies)
        assert "".join(consumer.receive(20).body for _ in bodies) == bodies
    assert ["created again" in text for text in texts(events, "stream_position")] == [True]


def test_restarted_worker_runs_each_stream_message_once(url, channel, stream, tmp_path):
    ran = []

    def book(body: str) -> None:
        ran.append(body)
        if ran == ["a", "b"]:
            raise KeyError("price")

    for last in "de":
        publish(channel, "", stream, last)
        worker = Worker(url, history=f"sqlite:{tmp_path}/history.db")
        worker.trigger(f"{stream}?offset=first", on_error="redeliver")(book)
        with worker:
            wait_until(lambda last=last: last in ran)
    assert "".join(ran) == "abbcde"


def test_consumers_start_and_reconnect_during_an_alarm(rabbitmq42, name, events):
    with channel_to(rabbitmq42.url) as channel, connect(rabbitmq42.url) as early, ThreadPoolExecutor() as pool:
        channel.exchange_declare(name, "topic")
        channel.queue_declare(name, durable=True)
        publish(channel, "", name, *"ab")
        subscriber = early.create_session().create_consumer(Topic(name))
        rabbitmq42.evaluate("rabbit_alarm:set_alarm({{resource_limit,memory,node()},[]}).")
        try:
            reconnect(early._core.transport)
            with connect(rabbitmq42.url) as late:
                assert late.create_session().create_consumer(name, prefetch=0).receive(20).body == "a"
            consumer = early.create_session().create_consumer(f"{name}?bind={name}/key", prefetch=0)
            reconnect(early._core.transport)
            assert consumer.receive(20).body == "b"
            for queue in (name, f"{name}-missing"):
                with pytest.raises(ResourceAllocationError, match="blocks publishers"):
                    early.create_session().create_producer(queue, send_timeout=0.5).send("never")
            with pytest.raises(ResourceAllocationError, match="blocks publishers"):
                early.create_session().create_consumer(f"{name}-missing")
            events.clear()
            waiting = pool.submit(early.create_session().create_producer(name, send_timeout=120).send, "c")
            wait_until(lambda: any("a send" in text for text in texts(events, "blocked")))
        finally:
            rabbitmq42.evaluate("rabbit_alarm:clear_alarm({resource_limit,memory,node()}).")
        waiting.result(20)
        assert consumer.receive(20).body == "c"
        wait_until(lambda: publish(channel, name, "key", "d") or consumer.receive(0.2))
        wait_until(lambda: publish(channel, "amq.topic", name, "e") or subscriber.receive(0.2))


def test_documented_permissions_are_sufficient(rabbitmq42, name):
    subscription = f"jmsclient.durable..{name}"
    rights = {  # configure, write, read
        "consumer": ("", f"{name}-dlx", f"{name}|{subscription}"),
        "producer": ("", name, ""),
        "declarer": (f"{name}-new|DLQ", f"{name}-new|amq.default", f"{name}-new|{name}"),
    }
    commands = []
    for role, names in rights.items():
        user, patterns = f'<<"{name}{role}">>', ",".join(f'<<"^({pattern})$">>' for pattern in names)
        commands += [f'add_user({user},<<"pw">>,<<"test">>)', f'set_permissions({user},<<"/">>,{patterns},<<"test">>)']
    rabbitmq42.evaluate(",".join(f"rabbit_auth_backend_internal:{command}" for command in commands) + ".")
    urls = {role: f"amqp://{name}{role}:pw@127.0.0.1:{rabbitmq42.port}" for role in rights}
    with channel_to(rabbitmq42.url) as channel:
        for exchange in (name, f"{name}-dlx"):
            channel.exchange_declare(exchange, "topic")
        bound_queue(channel, name, name, "order.#", {"x-dead-letter-exchange": f"{name}-dlx"})
        bound_queue(channel, f"{name}-dead", f"{name}-dlx", "#")
        bound_queue(channel, subscription, "amq.topic", name)
        publish(channel, "amq.topic", name, "news")
    with connect(urls["declarer"]) as declarer, connect(urls["producer"]) as producer, connect(urls["consumer"]) as reader:
        consumer = declarer.create_session().create_consumer(f"{name}-new?bind={name}/#")
        producer.create_session().create_producer(f"/exchanges/{name}/order.created").send("17")
        assert consumer.receive(20).body == "17"
        assert reader.create_session().create_shared_durable_consumer(Topic(name), name).receive(20).body == "news"
    with failing_worker(urls["consumer"], f"{name}?bind={name}/order.#", error_destination=f"/dlx/{name}") as worker:
        wait_until(lambda: count(worker, "dead_lettered"))
    assert receive_all(rabbitmq42.url, f"{name}-dead") == ["17"]


def test_shared_subscription_queue_is_durable_and_deleted_with_last_consumer(connection, name):
    queues, queue = connection._core.transport.present.context.queues, f"jmsclient.shared..{name}"
    with connection.create_session().create_shared_consumer(Topic(name), name):
        assert queues.get_queue(queue, None)["durable"]
    wait_until(lambda: queues.get_queue(queue, None) is None)


@pytest.mark.parametrize("legacy", [False, True])
def test_subscription_names_with_dots_do_not_collide(url, channel, name, legacy):
    with connect(url, client_id=f"{name}.b") as first, connect(url, client_id=name) as second:
        owner, other = first.create_session(), second.create_session()
        if legacy:
            bound_queue(channel, f"jmsclient.durable.{name}.b.c", "amq.topic", name)
        else:
            owner.create_durable_consumer(Topic(name), "c").close()
        publish(channel, "amq.topic", name, "kept")
        with pytest.raises(IllegalStateError if legacy else InvalidDestinationError):
            other.unsubscribe("b.c")
        for topic in (f"{name}-other", name):
            with other.create_durable_consumer(Topic(topic), "b.c") as consumer:
                assert consumer.receive(0) is None
            other.unsubscribe("b.c")
            owner.create_durable_consumer(Topic(name), "c").close()
        with owner.create_durable_consumer(Topic(name), "c") as consumer:
            assert consumer.receive(20).body == "kept"
        owner.unsubscribe("c")
        with pytest.raises(InvalidDestinationError):
            owner.unsubscribe("c")
