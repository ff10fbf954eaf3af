"""Tests the headers that copies and forwards keep, XML and truncated bodies, and valid property names, without a server."""

from types import SimpleNamespace
from uuid import UUID
from xml.etree import ElementTree

import pytest

from jmsclient import Message, MessageFormatError, Queue
from jmsclient.jms.sending.outgoing import build_content
from jmsclient.message.copies import faithful_copy
from jmsclient.message.copy_rules import ORIGINAL_ID, kept_by_forward
from jmsclient.message.text_codec import as_bytes
from jmsclient.message.unreadable import envelope_of
from jmsclient.trigger.state.parked_sends import outgoing_of, with_outgoing
from jmsclient_amqp.primitives import encode_simple, long, text
from jmsclient_embedded.broker.dead_letters import DeadLetterContent
from tests.support.amqp.foreign_messages import copy, data, fields, park, receive, section, send

ANNOTATIONS, PROPERTIES = 0x72, 0x74
PATHS = {
    "dead letter": lambda message: copy(message.content),
    "parked": lambda message: copy(park(message.content)),
    "forward": send,
}
BROKER_HEADERS = [
    "_AMQ_DUPL_ID", "_AMQ_ROUTING_TYPE", "_AMQ_SCHED_DELIVERY", "_AMQ_LARGE_COMPRESSED", "_AMQ_ORIG_QUEUE", "__AMQ_CID",
    "AMQ_SCHEDULED_CRON", "scheduledJobId", "x-death", "x-delay", "x-deduplication-header", "x-opt-lock-token",
    "JMS_AMQP_MA_x-opt-routing-type", "JMS_IBM_Report_COA", "JMS_IBM_MQMD_Format", "JMS_BEA_DeliveryTime", "JMS_jmsclient_rounds",
]  # fmt: skip
PRODUCER_HEADERS = ["region", "uuid", "x-tenant", "_AMQ_LVQ_NAME", "JMS_IBM_Report_Pass_Msg_ID", "JMS_BEA_UnitOfOrder", "JMSSource"]
path = pytest.mark.parametrize("path", PATHS.values(), ids=PATHS)


@path
@pytest.mark.parametrize("code", [ANNOTATIONS, PROPERTIES])
def test_copy_keeps_producer_headers_and_drops_broker_headers(path, code):
    entries = section(code, dict.fromkeys(BROKER_HEADERS + PRODUCER_HEADERS, text("x")))
    raw = entries + fields() if code == ANNOTATIONS else fields() + entries
    sent = receive(path(receive(raw + data(b"tea")))).content
    names = {*sent.properties(), *sent.wire_details().annotations}
    assert names & {*BROKER_HEADERS, *PRODUCER_HEADERS} == {*PRODUCER_HEADERS}


def test_non_amqp_copy_keeps_only_producer_properties():
    message = Message("tea", properties=dict.fromkeys(BROKER_HEADERS + PRODUCER_HEADERS, "1"))
    assert [*faithful_copy(message.content, "queue:///failed", lambda: "ID:1").properties()] == PRODUCER_HEADERS


def test_embedded_dead_letter_keeps_only_producer_properties():
    message = Message("tea", properties=dict.fromkeys(BROKER_HEADERS + PRODUCER_HEADERS, "1"))
    assert [*DeadLetterContent(message.content, {}, None).properties()] == PRODUCER_HEADERS


@pytest.mark.parametrize(
    ("properties", "message_id", "kept"),
    [
        ({"uuid": "a"}, "ID:b", True),
        ({"uuid": "a"}, "ID:a", False),
        ({"uuid": "a", ORIGINAL_ID: "ID:a"}, "ID:b", False),
        ({"uuid": "a", "NATIVE_MESSAGE_ID": "ID:a"}, "ID:b", False),
    ],
)
def test_forward_drops_uuid_only_if_generated(properties, message_id, kept):
    assert kept_by_forward(properties, message_id, "queue:///orders") == ({"uuid": "a"} if kept else {})


@path
def test_modified_utf8_is_read_in_full_and_sent_as_utf8(path):
    java = b"\xa1\x08\xed\xa0\xbd\xed\xb8\x80\xc0\x80"
    message = receive(fields() + section(PROPERTIES, {"mood": java}) + data(b"tea"))
    assert message.properties["mood"] == "😀\0"
    assert text("😀\0") in path(message)


def xml(encoding, word):
    return f'<?xml version="1.0" encoding="{encoding}"?><a>{word}</a>'


@pytest.mark.parametrize(
    ("declared", "actual", "word"),
    [
        ("UTF-8", "utf-8", "🍵"),
        ("ISO-8859-1", "latin-1", "Ã©"),  # also valid as UTF-8
        ("ISO-8859-15", "iso-8859-15", "€"),
        ("windows-1251", "cp1251", "чай"),
        ("Shift_JIS", "shift_jis", "茶"),
        ("IBM037", "cp037", "Zoë"),
        ("UTF-16", "utf-16", "🍵"),
        ("UTF-16BE", "utf-16-be", "Zoë"),
    ],
)
def test_xml_is_read_as_declared_and_stays_valid(declared, actual, word):
    document = xml(declared, word)
    body = document.encode(actual)
    message = receive(fields("application/xml") + data(body))
    assert message.body == document
    assert as_bytes(message.body) == body
    assert all(path(message).endswith(body) for path in PATHS.values())
    assert send(Message(document), rabbitmq=True).endswith(body)


@pytest.mark.parametrize(
    ("content_type", "declared", "word"),
    [("application/xml", "utf-16", "Zoë"), ("application/xml; charset=utf-8", "ISO-8859-1", "茶"), ("text/xml", "unknown", "tea")],
)
def test_xml_with_wrong_encoding_declaration_is_valid_as_bytes(content_type, declared, word):
    message = receive(fields(content_type) + data(xml(declared, word).encode()))
    assert ElementTree.fromstring(as_bytes(message.body)).text == word


@pytest.mark.parametrize("declared", ["unknown", "US-ASCII", "UTF-8"])
def test_xml_that_violates_its_declared_encoding_is_refused(declared):
    with pytest.raises(MessageFormatError):
        receive(fields("application/xml") + data(xml(declared, "Zoë").encode("latin-1"))).get_body(str)


def large_message(body, size):
    marks = section(PROPERTIES, {"_AMQ_LARGE_SIZE": long(size), "_AMQ_LARGE_COMPRESSED": encode_simple(True)})
    return receive(fields("application/octet-stream") + marks + data(body))


def test_truncated_body_is_refused_even_after_copy():
    message = large_message(b"te", 3)
    for candidate in (message, receive(copy(message.content)), receive(copy(park(message.content)))):
        with pytest.raises(MessageFormatError, match="2 of 3 bytes"):
            candidate.get_body(bytes)


@path
@pytest.mark.parametrize("body", [b"tea", b"tea\0\0"])
def test_padding_is_removed_from_complete_large_body(path, body):
    assert receive(path(large_message(body, 3))).body == b"tea"


@pytest.mark.parametrize("name", ["x-request-id", "cloudEvents:id", "NServiceBus.EnclosedMessageTypes", "a b", "größe", "NOT", "1"])
def test_any_printable_property_name_can_be_sent(name):
    message = receive(send(Message("tea", properties={name: UUID(int=17)})))
    assert message.properties[name] == str(UUID(int=17))


@pytest.mark.parametrize("name", ["", "a\nb", "\ud800", 17, "JMSType"], ids=ascii)
def test_invalid_property_names_are_refused(name):
    with pytest.raises(MessageFormatError, match="property name"):
        Message("tea", properties={name: 1})


def test_parked_send_keeps_properties_that_forward_drops():
    queue, properties = Queue("orders"), {"uuid": "a", "_AMQ_DUPL_ID": "b"}
    sent = build_content(Message("tea", properties=properties), destination=queue, message_id="ID:a", now=1.0)
    parked = SimpleNamespace(source="uuid", envelope=with_outgoing(envelope_of(sent), "uuid", [(queue, sent)]))
    ((_, restored),) = outgoing_of(parked)
    assert restored.properties() == properties
