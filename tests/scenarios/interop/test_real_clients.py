"""Exchanges every body form with real clients. The reference is what a client reads when it sends a message to itself."""

import gzip
import time
import zlib
from dataclasses import dataclass
from queue import Queue
from uuid import uuid4

import pytest

import jmsclient
from jmsclient import Delivery, Int, Message, MessageKind
from jmsclient.destination import parse_destination
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from tests.scenarios.interop import clients
from tests.scenarios.interop.clients import TIMEOUT
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started
from tests.support.brokers.launching import free_port
from tests.support.brokers.rabbitmq42 import RabbitMQ42

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]


@dataclass
class Form:
    """A body form. `value` is the body that a handler reads and sends.

    Python clients send `data`. The other clients build the body from `name`.
    """

    name: str
    value: object
    data: bytes = b""
    content_type: str | None = None
    encoding: str | None = None
    kind: MessageKind | None = None
    explicit: bool = False  # the handler passes the content type and encoding


PERSON, DOCUMENT, JSON = {"name": "Zoë"}, '{"name":"Zoë"}', "application/json"
BASIC = [
    Form("text", "Zoë", "Zoë".encode(), "text/plain"),
    Form("json", PERSON, DOCUMENT.encode(), JSON),
    Form("bytes", b"\x00\xff", b"\x00\xff", "application/octet-stream"),
]
XML = "<?xml version='1.0' encoding='ISO-8859-1'?><name>Zoë</name>"
TYPED = [
    Form("xml", XML, XML.encode("latin-1"), "application/xml"),
    Form("untyped text", "Zoë", "Zoë".encode()),
    Form("protobuf", b"\x08\x11", b"\x08\x11", "application/x-protobuf", explicit=True),
    Form("utf-16", PERSON, DOCUMENT.encode("utf-16"), f"{JSON}; charset=utf-16; v=2", explicit=True),
]
GZIP = Form("gzip", PERSON, gzip.compress(DOCUMENT.encode(), 6, mtime=0), JSON, "gzip", explicit=True)
ENCODED = [
    GZIP,
    Form("deflate", PERSON, zlib.compress(DOCUMENT.encode()), JSON, "deflate", explicit=True),
    Form("latin-1", PERSON, DOCUMENT.encode("latin-1"), JSON, "ISO-8859-1", explicit=True),
]
STREAM = Form("stream", [Int(17), "tea"], kind=MessageKind.STREAM)
NESTED = Form("nested map", {"customer": PERSON, "items": ["tea", {"count": 2}]})
JMS = [
    *BASIC,
    STREAM,
    Form("emoji", "tea 🍵"),
    Form("large text", "Zoë" * 50_000),
    Form("map", {"id": Int(17), "label": b"\x00\xff"}, kind=MessageKind.MAP),
    Form("no body", None),
]
OBJECT = Form("object", b"\xac\xed\x00\x05t\x00\x03tea", kind=MessageKind.OBJECT)
OPENWIRE_OBJECT = Form("object", OBJECT.value + b"\x79", kind=MessageKind.OBJECT)  # this client appends a stream reset
CLIENT_FORMS = [
    ("rabbitmq_with_plugins", clients.Pika, BASIC + TYPED + ENCODED),
    ("rabbitmq_with_plugins", clients.Stomp, BASIC + TYPED + ENCODED),
    ("rabbitmq_with_plugins", clients.Paho, BASIC + TYPED),  # MQTT has no content encoding
    ("rabbitmq_with_plugins", clients.QpidJmsOnRabbitMQ, [*JMS[:-1], OBJECT]),  # RabbitMQ requires a body section
    ("artemis", clients.rhea, [*BASIC, GZIP, STREAM, NESTED]),
    ("artemis", clients.qpid_jms, [*JMS, OBJECT]),
    ("artemis", clients.artemis_core, [*JMS, OBJECT, Form("xml", XML)]),
    ("classic_with_openwire", clients.openwire, [*JMS, OPENWIRE_OBJECT]),
]
PER_DELIVERY_HEADERS = {"message_id", "to", "destination", "subscription", "redelivered", "JMSXDeliveryCount"}
"""Headers that differ between any two deliveries."""
BROKER_HEADERS = {"__AMQ_CID", "_AMQ_LARGE_SIZE", "_AMQ_ROUTING_TYPE"}
"""Headers that a client library adds for the broker, and that no copy keeps."""
PER_SEND_HEADERS = {"timestamp", "priority", "delivery_mode", "persistent", "JMSXUserID"}
"""Headers that every send sets, so a forwarded message has new values."""
DELAY = 0.2


@pytest.fixture(scope="module")
def rabbitmq_with_plugins(tmp_path_factory):
    stomp, mqtt = free_port(), free_port()
    config = f"stomp.listeners.tcp.1 = 127.0.0.1:{stomp}\nmqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}"
    for broker in started(RabbitMQ42, tmp_path_factory, plugins=["rabbitmq_stomp", "rabbitmq_mqtt"], config=config):
        broker.stomp_port, broker.mqtt_port = stomp, mqtt
        yield broker


class MultiProtocolClassic(Classic):
    def environment(self):
        return {**super().environment(), "BROKER_SCHEME": "auto", "BROKER_OPTIONS": "?wireFormat.amqp.transformer=jms"}


@pytest.fixture(scope="module")
def classic_with_openwire(tmp_path_factory):
    yield from started(MultiProtocolClassic, tmp_path_factory)


@pytest.fixture
def connect(request):
    """Return a function that connects a client, which is closed after the test."""

    def connected(broker_name, client_type):
        broker = request.getfixturevalue(broker_name)
        client = client_type(broker)
        request.addfinalizer(client.close)
        return broker, client

    return connected


def requeue_one_of_two(url, failed, target, topic):
    """Requeue the first dead letter, and publish the second to `topic` if there is one."""
    with jmsclient.connect(url) as connection, DeadLetterQueue(connection, parse_destination(failed)) as letters:
        dead_letters, deadline = [], time.monotonic() + TIMEOUT
        while len(dead_letters) < 2:
            assert time.monotonic() < deadline, f"{len(dead_letters)} of 2 dead letters arrived"
            dead_letters += letters.find(lambda _: True, 2 - len(dead_letters))
        letters.requeue(dead_letters[:1], parse_destination(target))
        if topic:
            letters.publish(dead_letters[1:], parse_destination(topic))


@pytest.mark.parametrize(
    ("broker_name", "client_type", "form"),
    [
        pytest.param(broker, client, form, id=f"{broker}-{client.__name__}-{form.name}")
        for broker, client, forms in CLIENT_FORMS
        for form in forms
    ],
)
def test_body_and_headers_survive_exchange_with_real_client(connect, broker_name, client_type, form):
    broker, client = connect(broker_name, client_type)
    control, orders, replies, failed, forwards = (
        name + uuid4().hex[:8] for name in ("control", "orders", "replies", "failed", "forwards")
    )
    client.inbox(control)
    client.send(control, form)
    reference = {
        name: value for name, value in client.receive(control).items() if name not in PER_DELIVERY_HEADERS | BROKER_HEADERS
    }
    client.declare(orders)
    reply_destination, failed_destination = client.inbox(replies), client.inbox(failed)
    forward_destination, has_delays = client.inbox(forwards), not isinstance(client, clients.Pika)
    runs, outcomes = Queue(), iter(["reply", "forward twice", *["delay"] * has_delays, "fail", "fail", "succeed"])
    parameter_type = type(form.value) if isinstance(form.value, str | bytes | dict) else Message
    worker = jmsclient.Worker(broker.url, history="memory:")

    @worker.trigger(orders, error_destination=failed)
    def handle(body: parameter_type, delivery: Delivery):
        runs.put((body.body if parameter_type is Message else body, delivery.message))
        match next(outcomes):
            case "fail":
                raise KeyError("price")
            case "forward twice":
                for _ in range(2):
                    delivery.send(forward_destination, delivery.message)
            case "delay":
                delivery.send(forward_destination, delivery.message, delivery_delay=DELAY)
            case "reply":
                headers = {"content_type": form.content_type, "content_encoding": form.encoding} if form.explicit else {}
                reply = delivery.message if form is NESTED else form.value  # a nested MAP can only be forwarded
                delivery.send(reply_destination, reply, kind=form.kind, **headers)

    def check_next_run():
        body, message = runs.get(timeout=TIMEOUT)
        assert (body, message.properties["region"], message.content_encoding) == (form.value, "eu", form.encoding)
        if isinstance(client, clients.Pika):
            assert (message.exchange, message.routing_key) == ("amq.topic", orders)
        for name, value in {"x-tenant": "north", "mood": "😀"}.items():
            assert name not in reference or message.headers[name] == value

    def check_forwards(count):
        client.send(orders, form)
        check_next_run()
        expected = {name: value for name, value in reference.items() if name not in PER_SEND_HEADERS}
        for _ in range(count):
            forward = client.receive(forwards)
            assert {name: forward.get(name) for name in expected} == expected

    with worker:
        # The client sends, and the handler receives.
        client.send(orders, form)
        check_next_run()

        # The handler replies, and the client receives.
        reply = client.receive(replies)
        assert reply["body"] == reference["body"]
        for name in (
            ("content_type", "content_encoding") if form.name != "xml" else ()
        ):  # the reply's content type names the charset
            assert reference.get(name) in (None, reply.get(name))

        # The handler forwards the message twice, and then with a delay. The client receives each copy.
        check_forwards(2)
        if has_delays:
            started_at = time.time()
            check_forwards(1)
            assert time.time() - started_at >= DELAY - 0.01

        # The handler fails twice. One dead letter is requeued and handled, and the client receives the other.
        for _ in range(2):
            client.send(orders, form)
            check_next_run()
        requeue_one_of_two(broker.url, failed, orders, None if client.reads_queues else failed_destination)
        check_next_run()
        dead_letter = client.receive(failed)
        assert {name: dead_letter.get(name) for name in reference} == reference
        assert "KeyError" in dead_letter["JMS_jmsclient_error_type"]
