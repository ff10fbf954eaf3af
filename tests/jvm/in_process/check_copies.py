"""Messages from a Java sender arrive and are copied whole, on the provider at JVM_URL.

Cases that need a vendor's extension are generated only for that vendor.
"""

import os
import uuid
from queue import SimpleQueue

import jpype
import pytest
from jpype import JChar, JClass, JInt

import jmsclient
from jmsclient import Delivery, Message, MessageFormatError, Worker
from jmsclient.message import MessageKind, PlainContent, envelope
from jmsclient_jvm.codec.content import OpaqueBody
from jmsclient_jvm.codec.decoding import MessageDecoder
from jmsclient_jvm.codec.encoding import encode_message

URL = os.environ["JVM_URL"]
IS_ARTEMIS, IS_CLASSIC = URL.startswith("artemis:"), "activemq.jndi" in URL
TIMEOUT = 20


def only_if(condition):
    return lambda test: test if condition else None


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex}"


@pytest.fixture(scope="module")
def connection():
    with jmsclient.connect(URL) as connection:
        yield connection


@pytest.fixture
def context(connection):
    return connection._core.transport.present.context


@pytest.fixture
def java(context):
    session = context.create_session(1)
    yield session
    session.close()


def copies(java, queue, sent):
    """Return the message that a handler gets, and in Java its forward, its forward from an envelope and its dead letter."""
    for _ in range(2):
        java.createProducer(java.createQueue(queue)).send(sent)
    worker, received = Worker(URL), []

    @worker.trigger(queue, error_destination=f"{queue}_out")
    def handle(message: Message, delivery: Delivery) -> None:
        if received:
            raise ValueError("no")
        received.append(message)
        delivery.send(f"{queue}_out", message)
        delivery.send(f"{queue}_out", Message.received(envelope.decode(envelope.encode(message.content)), 1))

    consumer = java.createConsumer(java.createQueue(f"{queue}_out"))
    with worker:
        results = [consumer.receive(TIMEOUT * 1000) for _ in range(3)]
    return received[0], results


def test_char_in_map_keeps_its_type_and_its_hashed_form(java, queue):
    sent = java.createMapMessage()
    sent.setChar("side", "B")
    message, results = copies(java, queue, sent)
    assert envelope.encode_body(message.body) == b'{"side":"B"}'
    assert [copy.getChar("side") for copy in results] == ["B"] * 3


def test_char_in_stream_keeps_its_type(java, queue):
    sent = java.createStreamMessage()
    sent.writeInt(1)
    sent.writeChar('"')
    message, results = copies(java, queue, sent)
    assert message.body == [1, '"']
    assert [(copy.readInt(), copy.readChar()) for copy in results] == [(1, '"')] * 3


def test_changed_value_is_sent_instead_of_the_original(context, java):
    sent = java.createMapMessage()
    sent.setChar("side", "B")
    content, _ = MessageDecoder(context, "queue:///a").read(sent)
    content._body = {"side": "sell"}
    assert encode_message(context, java, content).getString("side") == "sell"


def test_binary_correlation_id_from_python_round_trips(connection, queue):
    connection.send(queue, "a", correlation_id=b"\xff\x00")
    with connection.create_session() as session:
        assert session.create_consumer(queue).receive(TIMEOUT).correlation_id == "ID:AMQP_BINARY:FF00"


@only_if(IS_ARTEMIS)
def test_binary_correlation_id_and_property_are_copied_as_bytes(java, queue):
    sent = java.createTextMessage("a")
    sent.setJMSCorrelationIDAsBytes(b"\xff\x00")
    sent.setObjectProperty("mac", jpype.JByte[:](b"\x01"))
    message, results = copies(java, queue, sent)
    assert (message.correlation_id, message.properties["mac"]) == ("ID:AMQP_BINARY:FF00", "01")
    assert message.content.earlier_reading().correlation_id is None
    for copy in results:
        assert (bytes(copy.getJMSCorrelationIDAsBytes()), bytes(copy.getObjectProperty("mac"))) == (b"\xff\x00", b"\x01")


def test_text_that_looks_like_a_binary_id_is_copied_as_text(java, queue):
    sent = java.createTextMessage("a")
    sent.setJMSCorrelationID("ID:AMQP_BINARY:FF")
    assert [copy.getJMSCorrelationID() for copy in copies(java, queue, sent)[1]] == ["ID:AMQP_BINARY:FF"] * 3


@only_if(IS_CLASSIC)
def test_nested_values_arrive_and_are_copied(java, queue):
    lines = JClass("java.util.List").of("tea, green", JClass("java.util.Map").of("n", JInt(2)), JChar("B"))
    sent = java.createMapMessage()
    sent.setObject("lines", lines)
    sent.setObjectProperty("tags", lines)
    message, results = copies(java, queue, sent)
    assert message.body == {"lines": ["tea, green", {"n": 2}, "B"]}
    assert message.properties["tags"] == '["tea, green",{"n":2},"B"]'
    earlier = message.content.earlier_reading()
    assert earlier.body()["lines"] == earlier.properties()["tags"] == "[tea, green, {n=2}, B]"
    for copy in results:
        for value in (copy.getObject("lines"), copy.getObjectProperty("tags")):
            assert str(value[0]) == "tea, green"
            assert value.subList(1, 3).equals(lines.subList(1, 3))


@only_if(IS_CLASSIC)
def test_arrays_and_inner_map_messages_are_restored(context, java):
    """TIBCO EMS sends these. Classic's client holds them in a list, but cannot transmit them."""
    inner, sent, values = java.createMapMessage(), java.createMapMessage(), JClass("java.util.ArrayList")()
    inner.setChar("side", "B")
    arrays = [JInt[:]([1]), JChar[:]("a"), jpype.JFloat[:]([0.5]), jpype.JString[:](["x"]), jpype.JBoolean[:]([True])]
    for value in (*arrays, inner, JClass("java.util.Date")(5), JClass("java.math.BigDecimal")("1.50"), None):
        values.add(value)
    sent.setObject("values", values)
    content, _ = MessageDecoder(context, "queue:///a").read(sent)
    assert content.body() == {"values": [[1], ["a"], [0.5], ["x"], [True], {"side": "B"}, 5, "1.50", None]}
    copy = encode_message(context, java, content)
    assert list(map(type, copy.getObject("values"))) == list(map(type, values))
    assert MessageDecoder(context, "queue:///a").read(copy)[0].wire == content.wire


@only_if(IS_CLASSIC)
def test_unknown_type_makes_a_body_unreadable_and_is_reported_in_a_property(context, java, caplog):
    sent, value = java.createMapMessage(), JClass("java.util.Map").of("locale", JClass("java.util.Locale").UK)
    sent.setObject("value", value)
    sent.setObjectProperty("odd", value)
    content, _ = MessageDecoder(context, "queue:///a").read(sent)
    with pytest.raises(MessageFormatError, match=r"holds a java\.util\.Locale"):
        content.body()
    assert "property 'odd' has no Python equivalent" in caplog.text


@only_if(IS_ARTEMIS or IS_CLASSIC)
@pytest.mark.parametrize("length", [3, 300_000])
def test_stored_object_is_sent_as_an_object_message(java, queue, length):
    _, results = copies(java, queue, java.createObjectMessage(jpype.JString("x" * length)))
    assert [copy.getObject() for copy in results] == ["x" * length] * 3


@only_if(IS_CLASSIC)
def test_compressed_object_is_inflated_up_to_a_limit(context, java, queue):
    client = jpype.JObject(java, JClass(java.getClass())).getConnection()
    client.setUseCompression(True)
    sent, huge = java.createObjectMessage(jpype.JString("tea")), java.createObjectMessage(jpype.JByte[64 << 20])
    client.setUseCompression(False)
    message, results = copies(java, queue, sent)
    assert message.body.startswith(b"\xac\xed\x00\x05t\x00\x03tea")
    assert [copy.getObject() for copy in results] == ["tea"] * 3
    with pytest.raises(MessageFormatError, match="compressed ObjectMessage expands"):
        MessageDecoder(context, "queue:///a").read(huge)[0].body()


def test_wildcard_consumer_sees_each_topic(connection, queue):
    worker, seen, topics = Worker(URL), SimpleQueue(), [f"topic:///{queue}.{name}" for name in ("tea", "milk", "tea")]

    @worker.trigger(f"topic:///{queue}.*")
    def handle(message: Message) -> None:
        seen.put(message.destination.address)

    with worker:
        for topic in topics:
            connection.send(topic, "a")
            assert seen.get(timeout=TIMEOUT) == topic


@only_if(IS_ARTEMIS or IS_CLASSIC)
def test_dead_letter_of_wildcard_queue_names_the_queue_that_held_it(connection, queue):
    worker = Worker(URL)

    @worker.trigger(f"{queue}.*", error_destination=f"{queue}_failed")
    def handle(text: str) -> None:
        raise ValueError("no")

    with worker, connection.create_session() as session:
        connection.send(f"{queue}.eu", "a")
        letter = session.create_consumer(f"{queue}_failed").receive(TIMEOUT)
    # Artemis copies the message to a queue that is named like the pattern.
    assert letter.properties["JMS_jmsclient_original_destination"] == f"queue:///{queue}.{'eu' if IS_CLASSIC else '%2A'}"


def test_object_that_is_not_serialized_java_travels_as_marked_bytes(context, java):
    sent = encode_message(context, java, PlainContent(kind=MessageKind.OBJECT, body=b"tea", type="order"))
    sent.reset()
    content, _ = MessageDecoder(context, "queue:///a").read(sent)
    assert (content.kind, content.body(), content.type) == (MessageKind.OBJECT, b"tea", "order")


def test_unreadable_message_of_another_vendor_is_refused(context, java):
    body = OpaqueBody()
    body.vendor = "another"
    with pytest.raises(MessageFormatError, match="only to its own provider"):
        encode_message(context, java, PlainContent(kind=MessageKind.MESSAGE, body=body))
