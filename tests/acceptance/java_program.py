"""A Java sender and receiver. It calls the provider's JMS API through JPype, so it needs no Java compiler.

jmsclient only opens the connection and finds the destinations. None of its message conversion is involved.
"""

from contextlib import contextmanager

import jpype

from jmsclient import MessageFormatError
from jmsclient.destination import parse_destination
from jmsclient_jvm.codec.destinations import to_java
from jmsclient_jvm.context import AUTO, JvmContext
from jmsclient_jvm.runtime import attach_thread, start_jvm
from tests.support.waiting import TIMEOUT

TEXT = "Grüße, 世界 \N{TEACUP WITHOUT HANDLE}"
PERSISTENT = 2
STREAM_RESET = b"\x79"
"""The marker with which some clients end a serialised object."""
PROPERTIES = {
    "Boolean": True, "Byte": -7, "Short": 300, "Int": 70_000, "Long": 5, "Float": 0.1, "Double": 1e300, "String": TEXT,
}  # fmt: skip
BODY_VALUES = {**PROPERTIES, "Char": "é", "Bytes": b"\x00\xff"}
"""A value for each JMS type, by the type's name in methods such as `setInt`."""
HEADERS = ("CorrelationID", "Type", "Priority", "DeliveryMode")


@contextmanager
def java_program(endpoint):
    context = JvmContext(endpoint, on_lost=lambda error: None)
    start_jvm(context.settings.classpath)
    attach_thread()
    try:
        context.connect()
        yield JavaProgram(context)
    finally:
        context.disconnect()


def exposes_objects(stage, java):
    """Return whether jmsclient can read the serialised bytes of an ObjectMessage, which some clients hide."""
    java.send_objects(stage.source, [jpype.JString(TEXT)])
    try:
        return bool(stage.receive(stage.source, 1)[0].body)
    except MessageFormatError:
        return False


class JavaProgram:
    def __init__(self, context):
        self._context, self._api = context, context.api
        self._session = context.create_session(AUTO)

    def send_samples(self, queue, reply_to, without=None):
        """Send each kind of message that the provider accepts, with the kind as its `uuid`. Return the kinds."""
        producer, sent = self._session.createProducer(self._destination(queue)), []
        for kind, create in self._samples().items():
            if kind == without:
                continue
            try:
                message = create()
                for name, value in PROPERTIES.items():
                    getattr(message, f"set{name}Property")(f"sample{name}", value)
                message.setStringProperty("uuid", kind)
                message.setJMSType("order")
                message.setJMSReplyTo(self._destination(reply_to))
                if kind == "binary correlation id":
                    message.setJMSCorrelationIDAsBytes(bytes(range(200, 224)))
                else:
                    message.setJMSCorrelationID("request-17")
                producer.send(message, PERSISTENT, 7, 3_600_000 if kind == "expiring" else 0)
            except jpype.JException as error:
                if kind == "text":
                    raise
                print(f"the provider refuses the sample {kind!r}: {error}")
            else:
                sent.append(kind)
        producer.close()
        return sent

    def send_objects(self, queue, objects):
        producer = self._session.createProducer(self._destination(queue))
        for value in objects:
            producer.send(self._session.createObjectMessage(value), PERSISTENT, 4, 0)
        producer.close()

    def receive(self, queue, count):
        """Receive up to `count` samples, and return the fields of each by its kind."""
        consumer, samples = self._session.createConsumer(self._destination(queue)), {}
        while len(samples) < count and (message := consumer.receive(int(TIMEOUT * 1000))) is not None:
            samples[message.getStringProperty("uuid")] = self._fields(message)
        consumer.close()
        return samples

    def _destination(self, name):
        return to_java(self._context, self._session, parse_destination(name))

    def _samples(self):
        session = self._session
        return {
            "text": lambda: session.createTextMessage(TEXT),
            "empty text": lambda: session.createTextMessage(""),
            "null text": lambda: session.createTextMessage(None),
            "no body": session.createMessage,
            "bytes": lambda: self._bytes(bytes(range(256))),
            "large bytes": lambda: self._bytes(bytes(range(256)) * 800),
            "empty bytes": session.createBytesMessage,
            "map": lambda: self._map(BODY_VALUES),
            "map with null": lambda: self._map({"Object": None}),
            "empty map": session.createMapMessage,
            "nested map": lambda: self._map({"Object": jpype.JClass("java.util.ArrayList")(["tea, green", "milk"])}),
            "stream": lambda: self._stream(BODY_VALUES),
            "stream with null": lambda: self._stream({"Object": None}),
            "object": lambda: session.createObjectMessage(jpype.JString(TEXT)),
            "binary correlation id": lambda: session.createTextMessage(TEXT),
            "expiring": lambda: session.createTextMessage(TEXT),
            "grouped": self._grouped,
        }

    def _bytes(self, data):
        message = self._session.createBytesMessage()
        message.writeBytes(data)
        return message

    def _map(self, values):
        message = self._session.createMapMessage()
        for name, value in values.items():
            getattr(message, f"set{name}")(name, value)
        return message

    def _stream(self, values):
        message = self._session.createStreamMessage()
        for name, value in values.items():
            getattr(message, f"write{name}")(value)
        return message

    def _grouped(self):
        message = self._session.createTextMessage(TEXT)
        message.setStringProperty("JMSXGroupID", "customer-7")
        message.setIntProperty("JMSXGroupSeq", 1)
        return message

    def _fields(self, message):
        names = (*(f"sample{name}" for name in PROPERTIES), "JMSXGroupID", "JMSXGroupSeq")
        reply_to = message.getJMSReplyTo()
        return {
            **{name: _typed(message.getObjectProperty(name)) for name in names},
            **{name: _attempt(getattr(message, f"getJMS{name}")) for name in HEADERS},
            "CorrelationIDAsBytes": _attempt(lambda: _typed(message.getJMSCorrelationIDAsBytes())),
            "ReplyTo": reply_to and reply_to.getQueueName(),
            **self._body(message),
        }

    def _body(self, message):
        api = self._api
        if isinstance(message, api.TextMessage):
            return {"body": "text", "text": message.getText()}
        if isinstance(message, api.BytesMessage):
            data = jpype.JByte[message.getBodyLength()]
            message.readBytes(data)
            is_object = bytes(data).removesuffix(STREAM_RESET) == _serialised(TEXT)
            return {"body": "serialised bytes" if is_object else "bytes", "bytes": bytes(data)}
        if isinstance(message, api.MapMessage):
            names = sorted(map(str, message.getMapNames()))
            return {"body": "map", "names": names, **{name: _typed(message.getObject(name)) for name in names}}
        if isinstance(message, api.StreamMessage):  # the last read must find the end
            items = [_attempt(lambda: _typed(message.readObject())) for _ in range(len(BODY_VALUES) + 1)]
            return {"body": "stream", **{f"item {index}": item for index, item in enumerate(items)}}
        if isinstance(message, api.ObjectMessage):
            return {"body": "object", "object": _attempt(lambda: _typed(message.getObject()))}
        return {"body": None}


def _serialised(value):
    output = jpype.JClass("java.io.ByteArrayOutputStream")()
    with jpype.JClass("java.io.ObjectOutputStream")(output) as stream:
        stream.writeObject(value)
    return bytes(output.toByteArray())


def _typed(value):
    """Return a Java value in a form that is equal only for the same type and content."""
    if isinstance(value, jpype.JArray):
        return bytes(value)
    if isinstance(value, jpype.JClass("java.util.List")):
        return [_typed(item) for item in value]
    return None if value is None else f"{type(value).__name__} {value}"


def _attempt(read):
    """Return the result of `read`, or the name of its Java exception. A copy must then raise the same exception."""
    try:
        return read()
    except jpype.JException as error:
        return type(error).__name__
