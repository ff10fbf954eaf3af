"""An oversized or odd message is never lost, never blocks the next one, and never ends a durable subscription (IF-19)."""

import asyncio
import uuid

import pytest

import jmsclient
from jmsclient.destination import Topic
from jmsclient.errors import InvalidSelectorError, MessageFormatError, RequestTimeoutError
from jmsclient.web.health_source import WorkerHealthSource
from jmsclient_amqp.primitives import NULL, binary, described, encode_list, text
from tests.support.amqp.peer import ATTACH, DETACH, DISPOSITION, attach
from tests.support.amqp.sections import content, properties
from tests.support.amqp.transport import wait_for
from tests.support.waiting import TIMEOUT, wait_until

LARGE = b"x" * 200_000


def with_size_limit(url):
    return f"{url}{'&' if '?' in url else '?'}max_message_bytes=65536"


def wait_for_decision(events):
    return wait_until(lambda: next((event for event in events if event.name in ("set_aside", "left_on_queue")), None))


@pytest.mark.parametrize("kind", ["durable", "shared_durable"])
@pytest.mark.parametrize("failure", ["protocol error", "attach timeout", "selector not applied"])
@pytest.mark.slow_except(2)
def test_link_error_does_not_close_durable_subscription(peer, connect, kind, failure):
    client = connect(peer.url, client_id="me")
    spec = {"destination": Topic("t"), "kind": kind, "name": "s"}
    if failure == "protocol error":
        client.receive(**spec)[0].request(1)
        peer.last.transfer(peer.last.receiving_link(), b"no delivery id", first=False)
    elif failure == "attach timeout":
        peer.on[ATTACH] = lambda *_: None
        client.deadline = lambda *_: client.clock.deadline(0.2)
        with pytest.raises(RequestTimeoutError):
            client.receive(**spec)
    else:
        peer.on[ATTACH] = lambda *arguments: attach(*arguments, source=described(0x28, encode_list([text("t")])))
        with pytest.raises(InvalidSelectorError):
            client.receive(**spec, selector="a = 1")
    closed = wait_until(lambda: peer.last.frames_of(DETACH))[0][1]
    assert not closed


def test_oversized_message_is_not_buffered_and_is_released_on_close(peer, connect, events):
    peer.product = "without a dead letter queue"
    client = connect(with_size_limit(peer.url))
    receiver, sink = client.receive()
    receiver.request(1)
    link = peer.last.receiving_link()
    peer.last.transfer(link, properties(text("ID:large")), more=True)
    for _ in range(50):
        peer.last.transfer(link, bytes(16000), more=True, first=False)
    wait_until(lambda: receiver.link.endpoint.progress[1] > 800_000)
    assert sum(map(len, receiver.link.endpoint._parts)) < 65536
    peer.last.transfer(link, b"", first=False)
    peer.last.transfer(peer.last.receiving_link(), described(0x77, text("next")))
    (following,) = wait_for(sink, 1)
    assert wait_for_decision(events).name == "left_on_queue"
    assert "ID:large" in client.transport.unreceivable_messages()[0]
    receiver.accept(following)
    receiver.close(client.deadline())
    assert [(frame[1], frame[4].descriptor) for frame in peer.last.frames_of(DISPOSITION)] == [(1, 0x24), (0, 0x26)]
    assert client.transport.unreceivable_messages() == []


@pytest.mark.parametrize("charset", ["undefined", "\0", "hex", "punycode", "unicode_escape", "utf-7"])
def test_bad_charset_raises_message_format_error(charset):
    raw = properties(*[NULL] * 6, text(f"text/plain; format=flowed; charset={charset}")) + described(0x75, binary(b"+2AA-"))
    with pytest.raises(MessageFormatError):
        content(raw).body()


@pytest.mark.parametrize("address", [" ", "a\0", "a\nb"])
def test_invalid_reply_address_reads_as_none(address):
    assert content(properties(*[NULL] * 4, text(address))).header("reply_to") is None


def test_trailing_empty_properties_section_does_not_crash_decoder():
    assert content(described(0x73, b"\xc0\x01\x00")).message_id is None
    with pytest.raises(MessageFormatError):
        content(described(0x73, b"\xc0\x00"))


@pytest.mark.real
@pytest.mark.parametrize(
    ("broker", "setup", "dead_letters"),
    [
        ("artemis", "default", "DLQ"),
        ("artemis", "dead letter queue deleted", None),
        ("classic", "default", "ActiveMQ.DLQ"),
        ("classic", "non-persistent", None),
        ("rabbitmq4", "default", "DLQ"),
        ("rabbitmq4", "dead letter queue deleted", None),
        ("rabbitmq", "default", None),
        ("broker_j", "default", None),
    ],
)
def test_worker_continues_past_oversized_message(request, events, broker, setup, dead_letters):
    url, queue = request.getfixturevalue(f"{broker}_url"), f"q.{uuid.uuid4().hex}"
    large, handled = LARGE + queue.encode(), []
    with jmsclient.connect(url) as connection:
        if setup == "dead letter queue deleted":
            administration = connection.administration
            administration.create_queue(f"{queue}.dead")
            administration.create_queue(queue, error_destination=f"{queue}.dead")
            administration.delete_destination(f"{queue}.dead")
        elif broker == "broker_j":
            connection.administration.create_queue(queue)
        session = connection.create_session()
        session.create_producer(queue, persistent=setup != "non-persistent").send_many([large, *[b"small"] * 30])
        worker = jmsclient.Worker(with_size_limit(url))

        @worker.trigger(queue)
        def handle(body: bytes) -> None:
            handled.append(body)

        with worker:
            wait_until(lambda: len(handled) == 30)
            assert wait_for_decision(events).name == ("set_aside" if dead_letters else "left_on_queue")
            readiness = asyncio.run(WorkerHealthSource(worker).readiness())
        for word in ["ready"] if dead_letters else ["unreceivable: message ID:", queue, "max_message_bytes"]:
            assert word in readiness
        consumer = session.create_consumer(dead_letters or queue)
        assert any(message.content.encoded().endswith(large) for message in iter(lambda: consumer.receive(timeout=TIMEOUT), None))


@pytest.mark.real
@pytest.mark.parametrize("broker", ["artemis", "classic", "rabbitmq4", "broker_j"])
def test_durable_subscription_survives_oversized_message(request, events, broker):
    url, name = request.getfixturevalue(f"{broker}_url"), f"t{uuid.uuid4().hex}"
    topic = Topic("amq.fanout" if broker == "broker_j" else name)
    with jmsclient.connect(with_size_limit(url), client_id=name) as connection:
        with connection.create_session() as session:
            session.create_durable_consumer(topic, name).close()
            session.create_producer(topic).send_many([LARGE, b"first", b"second"])
        for expected in (b"first", b"second"):
            with connection.create_session() as session:
                consumer = session.create_durable_consumer(topic, name)
                assert consumer.receive(timeout=TIMEOUT).body == expected
                wait_for_decision(events)
        connection.create_session().unsubscribe(name)
