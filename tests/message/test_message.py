"""Message bodies, properties and write access (Jakarta Messaging 3.4 to 3.11)."""

from __future__ import annotations

from types import MappingProxyType
from typing import Any

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import MessageFormatError, MessageNotWriteableError
from jmsclient.message import Message, MessageKind, PlainContent, body_size, checked_body, checked_properties


@pytest.mark.parametrize("name", ["", None, "JMSType", "a\n", "a\ud800"], ids=repr)
def test_invalid_and_reserved_names_are_refused_when_set(name: Any) -> None:
    with pytest.raises(MessageFormatError, match="property name") as caught:
        Message("x").set_property(name, 1)
    assert repr(name) in str(caught.value)
    with pytest.raises(MessageFormatError):
        Message("x", properties={name: 1})


@pytest.mark.parametrize("name", ["JMS_Solace_X", "JMSXGroupID", "_a", "$b", "größe", "a1", "nullable", "jms"])
def test_names_that_are_identifiers_are_accepted(name: str) -> None:
    message = Message("x", properties={name: 1})
    message.set_property(name, "two")
    assert message.properties == {name: "two"}


@pytest.mark.parametrize("value", [b"x", [1], {"a": 1}, object()], ids=["bytes", "list", "dict", "object"])
def test_property_values_are_scalars(value: Any) -> None:
    with pytest.raises(MessageFormatError, match=r"'p' is a .*expected bool, int, float, str or None"):
        checked_properties({"p": value})


def test_received_properties_allow_non_jms_names_and_are_read_only() -> None:
    content = PlainContent(kind=MessageKind.TEXT, body="x", properties={"my-prop": 1, "x-opt.y": "z"})
    message = Message.received(content, delivery_count=2)
    assert message.properties == {"my-prop": 1, "x-opt.y": "z", "JMSXDeliveryCount": 2}
    with pytest.raises(MessageNotWriteableError, match="read-only"):
        message.set_property("a", 1)
    with pytest.raises(TypeError):
        message.properties["a"] = 1  # type: ignore[index]
    assert message.redelivered
    assert not Message.received(content, delivery_count=1).redelivered
    assert not Message.received(content, delivery_count=-1).redelivered


@pytest.mark.parametrize(
    ("body", "kind", "expected"),
    [
        ("text", MessageKind.TEXT, "text"),
        ("", MessageKind.TEXT, ""),
        (b"bytes", MessageKind.BYTES, b"bytes"),
        (bytearray(b"b"), MessageKind.BYTES, b"b"),
        (memoryview(b"b"), MessageKind.BYTES, b"b"),
        ({"a": 1}, MessageKind.TEXT, {"a": 1}),
        ((1, 2), MessageKind.TEXT, [1, 2]),
        (None, MessageKind.MESSAGE, None),
    ],
)
def test_body_type_determines_message_kind(body: Any, kind: MessageKind, expected: Any) -> None:
    message = Message(body)
    assert (message.kind, message.body) == (kind, expected)
    assert type(message.body) is type(expected)


@pytest.mark.parametrize(
    ("body", "kind", "expected"),
    [
        (MappingProxyType({"a": b"x"}), MessageKind.MAP, {"a": b"x"}),
        ([1, "x", None, True, 0.5, b""], MessageKind.STREAM, [1, "x", None, True, 0.5, b""]),
        ((1, 2), MessageKind.STREAM, [1, 2]),
    ],
)
def test_map_and_stream_kinds_can_be_set_explicitly(body: Any, kind: MessageKind, expected: Any) -> None:
    message = Message(body, kind=kind)
    assert (message.kind, message.body, message.content.body()) == (kind, expected, expected)
    assert type(message.body) is type(expected)


@pytest.mark.parametrize(
    ("body", "kind", "error_text"),
    [
        (7, None, "body of type int"),
        ({"a": {"b": 1}}, MessageKind.MAP, "map value of 'a' is a dict"),
        ({"a": [1]}, MessageKind.MAP, "map value of 'a' is a list"),
        ({1: "x"}, MessageKind.MAP, "map key 1"),
        ({"": "x"}, MessageKind.MAP, "map key ''"),
        ([1, (2,)], MessageKind.STREAM, "stream element 1 is a tuple"),
        (b"x", MessageKind.TEXT, "TEXT message cannot carry a body of type bytes"),
        ("x", MessageKind.MESSAGE, "MESSAGE message cannot carry"),
        ("x", MessageKind.OBJECT, "OBJECT message cannot carry"),
    ],
)
def test_bodies_without_a_jms_type_are_refused(body: Any, kind: MessageKind | None, error_text: str) -> None:
    with pytest.raises(MessageFormatError, match=error_text):
        Message(body, kind=kind)


@pytest.mark.parametrize("kind", list(MessageKind), ids=lambda kind: kind.name)
def test_every_kind_may_have_no_body(kind: MessageKind) -> None:
    assert Message(kind=kind).body is None
    assert Message(kind=kind).text is None


def test_text_attribute_raises_for_bytes_message() -> None:
    assert Message("x").text == "x"
    with pytest.raises(MessageFormatError, match="BYTES message has no text"):
        _ = Message(b"x").text


def test_body_is_copied_on_construction_and_on_read() -> None:
    body = {"a": 1}
    message = Message(body)
    body["a"] = 2
    assert message.body == {"a": 1}
    content = PlainContent(kind=MessageKind.STREAM, body=[1])
    first = content.body()
    assert isinstance(first, list)
    first.append(2)
    assert content.body() == [1]


@pytest.mark.parametrize("body", [{"a": 1, "b": b"x"}, [1, "x"]], ids=["map", "list"])
def test_mutating_a_read_body_does_not_change_received_message(body: Any) -> None:
    """The body is read-only. Each read returns a new plain container, which the caller can send (Jakarta Messaging 3.10)."""
    message, _ = received(body)
    read = message.body
    assert type(read) is type(body)
    assert isinstance(read, dict | list)
    read.clear()
    assert message.body == message.content.body() == body
    message.correlation_id = "c"  # the first write makes the message copy its content
    assert message.body is not message.body
    assert (message.body, Message(message.body, kind=message.kind).body) == (body, body)


def test_new_message_has_given_and_default_headers() -> None:
    message = Message("x", correlation_id="c", reply_to="answers", type="t")
    assert (message.correlation_id, message.reply_to, message.type) == ("c", Queue("answers"), "t")
    assert (message.message_id, message.destination, message.expiration, message.delivery_time) == (None, None, None, None)
    assert (message.priority, message.persistent, message.redelivered) == (4, True, False)
    message.acknowledge()


def test_undecodable_body_raises_on_every_read() -> None:
    class Broken(PlainContent):
        __slots__ = ()

        def body(self) -> Any:
            raise MessageFormatError("no UTF-8")

    message = Message.received(Broken(kind=MessageKind.TEXT, body=None, properties={"a": 1}), delivery_count=1)
    for _ in range(2):
        with pytest.raises(MessageFormatError):
            _ = message.body
    assert message.properties["a"] == 1


@pytest.mark.rule("IF-39")
def test_acknowledge_delegates_to_session_callback() -> None:
    acknowledged: list[Message] = []
    message = Message.received(PlainContent(kind=MessageKind.TEXT, body="x"), delivery_count=1, acknowledge=acknowledged.append)
    message.acknowledge()
    assert acknowledged == [message]


def test_repr_omits_body_and_property_values() -> None:
    assert "hush" not in repr(Message("hush", properties={"secret": "hush"}))


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize(
    ("body", "size"),
    [(None, 0), ("abc", 3), ("größe", 7), ("\ud800", 3), (b"abc", 3), ({"ab": "c", "d": 1}, 12), ([True, b"xy"], 10)],
    ids=repr,
)
def test_body_size_is_measured_in_bytes(body: Any, size: int) -> None:
    assert body_size(body) == size
    assert PlainContent(kind=MessageKind.MAP, body=body).size == size


# -- the delivery count --------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("count", [3, 0, -1])
def test_sender_cannot_forge_the_delivery_count(count: int) -> None:
    """The property holds the broker's count, or is absent if the broker does not count (IF-11, Jakarta Messaging 3.5.9)."""
    forged = PlainContent(kind=MessageKind.TEXT, body="x", properties={"JMSXDeliveryCount": 77, "a": 1})
    message = Message.received(forged, delivery_count=count)
    expected = {"JMSXDeliveryCount": 3} if count == 3 else {}
    assert message.properties == {"a": 1, **expected}
    assert message.get_property("JMSXDeliveryCount", int) == expected.get("JMSXDeliveryCount")


@pytest.mark.rule("IF-11")
def test_delivery_count_property_cannot_be_set_or_forwarded() -> None:
    with pytest.raises(MessageFormatError, match="'JMSXDeliveryCount': the broker sets it"):
        Message("x").set_property("JMSXDeliveryCount", 1)
    received = Message.received(Message("x", properties={"a": 1}).content, delivery_count=2)
    assert Message("y", properties=received.properties).properties == {"a": 1}
    received.clear_properties()
    assert (received.properties, received.get_property("JMSXDeliveryCount", int)) == ({}, None)


# -- writing a received message ------------------------------------------------------------------------------------------


CONTAINERS = {dict: MessageKind.MAP, list: MessageKind.STREAM}


def received(body: Any, **headers: Any) -> tuple[Message, PlainContent]:
    """Return a received message and its content. A dict becomes a MAP body and a list becomes a STREAM body."""
    kind, body, _ = checked_body(body, CONTAINERS.get(type(body)))
    content = PlainContent(kind=kind, body=body, message_id="ID:1", destination="queue:///Q", timestamp=7.0, **headers)
    return Message.received(content, delivery_count=2), content


def test_properties_are_writeable_when_they_were_cleared() -> None:
    """Clearing the properties changes neither the headers, the body nor the shared content (Jakarta Messaging 3.5.7)."""
    message, content = received("x", properties={"a": 1}, correlation_id="c", priority=7, persistent=False)
    message.clear_properties()
    assert message.properties == {}
    message.set_property("b", 2)
    assert message.properties == {"b": 2}
    assert (message.body, message.correlation_id, message.message_id, message.priority) == ("x", "c", "ID:1", 7)
    assert (message.persistent, message.timestamp, message.destination) == (False, 7.0, Queue("Q"))
    assert content.properties() == {"a": 1}
    with pytest.raises(MessageNotWriteableError, match="clear_body"):
        message.body = "y"


@pytest.mark.parametrize(
    ("body", "empty", "after"),
    [("x", None, "y"), (b"x", b"", b"y"), ({"a": 1}, {}, {"b": 2}), ([1], [], [2]), (None, None, None)],
    ids=["text", "bytes", "map", "stream", "message"],
)
def test_body_is_writeable_when_it_was_cleared(body: Any, empty: Any, after: Any) -> None:
    message, content = received(body, properties={"a": 1})
    with pytest.raises(MessageNotWriteableError):
        message.body = after
    message.clear_body()
    assert message.body == empty
    message.body = after
    assert (message.body, message.content.body(), message.kind) == (after, after, content.kind)
    assert message.content.size == body_size(after)  # type: ignore[attr-defined]
    assert content.body() == body
    assert message.properties["a"] == 1
    with pytest.raises(MessageNotWriteableError, match="clear_properties"):
        message.set_property("b", 1)


def test_cleared_body_of_a_map_is_filled_in_place() -> None:
    message, _ = received({"a": 1})
    message.clear_body()
    assert isinstance(message.body, dict)
    message.body["b"] = 2
    assert message.content.body() == {"b": 2}


def test_new_body_must_match_message_kind() -> None:
    message = Message("x")
    message.body = "y"
    assert message.content.body() == "y"
    with pytest.raises(MessageFormatError, match="TEXT message cannot carry"):
        message.body = b"y"
    assert message.body == "y"


def test_application_headers_are_writable_on_received_message() -> None:
    message, content = received("x", correlation_id="c")
    message.correlation_id, message.reply_to, message.type = "d", "answers", "t"
    assert (message.correlation_id, message.reply_to, message.type) == ("d", Queue("answers"), "t")
    message.reply_to = None
    assert message.reply_to is None
    assert (content.correlation_id, content.reply_to, content.type) == ("c", None, None)
    assert (message.body, message.delivery_count) == ("x", 2)


def test_body_that_cannot_be_decoded_can_be_cleared() -> None:
    class Broken(PlainContent):
        __slots__ = ()

        def body(self) -> Any:
            raise MessageFormatError("no UTF-8")

    message = Message.received(Broken(kind=MessageKind.TEXT, body=None, properties={"a": 1}), delivery_count=1)
    message.clear_body()
    message.body = "whole"
    assert (message.body, message.properties["a"]) == ("whole", 1)


def test_object_body_is_never_deserialised() -> None:
    """The body is a pickle that must not be loaded."""
    pickled = b"\x80\x04cos\nsystem\n."
    assert Message(pickled, kind=MessageKind.OBJECT).body == pickled
