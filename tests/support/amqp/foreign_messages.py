"""Sends and receives raw AMQP messages, as another client would."""

from jmsclient import Message
from jmsclient.destination import Queue
from jmsclient.jms.sending.outgoing import build_content
from jmsclient.message import envelope
from jmsclient.message.copies import faithful_copy
from jmsclient.message.unreadable import envelope_of
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.encoding import encode
from jmsclient_amqp.codec.layout_cache import LayoutCache
from jmsclient_amqp.primitives import NULL, binary, described, encode_list, encode_map, symbol, text
from jmsclient_amqp.products.profiles import GENERIC


def receive(raw):
    layout = LayoutCache().find(raw)
    return Message.received(AmqpContent(raw, layout.sections, layout.header, GENERIC, False, layout.expires_at(0)), 1)


def section(code, entries):
    key = text if code == 0x74 else symbol
    return described(code, encode_map([part for name, value in entries.items() for part in (key(name), value)]))


def fields(content_type=None, encoding=None, user=NULL):
    labels = [symbol(label) if label else NULL for label in (content_type, encoding)]
    return described(0x73, encode_list([text("ID:1"), user, *[NULL] * 4, *labels]))


def data(body):
    return described(0x75, binary(body))


def send(message, rabbitmq=False):
    return encode(
        build_content(message, destination=Queue("q"), message_id="ID:2", now=1.0), "q", GENERIC.address_format, rabbitmq=rabbitmq
    )


def copy(content, rabbitmq=False):
    copied = faithful_copy(content, "queue:///failed", lambda: "ID:new", {"JMS_jmsclient_reason": "test"})
    return encode(copied, "failed", GENERIC.address_format, rabbitmq=rabbitmq)


def park(content):
    return envelope.decode(envelope_of(content))
