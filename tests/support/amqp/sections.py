"""Builds and decodes AMQP message sections."""

from __future__ import annotations

from dataclasses import replace

from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.layout_cache import LayoutCache
from jmsclient_amqp.primitives import described, encode_list
from jmsclient_amqp.products.addresses import AddressFormat
from jmsclient_amqp.products.profiles import GENERIC

PLAIN = AddressFormat()
ARRIVED = 1000.0


def content(raw: bytes, *, topic: bool = False, naming: AddressFormat = PLAIN, counts_down: bool = False) -> AmqpContent:
    layout = LayoutCache().find(raw)
    product = replace(GENERIC, address_format=naming, counts_down=counts_down)
    return AmqpContent(raw, layout.sections, layout.header, product, topic, layout.expires_at(ARRIVED))


def properties(*fields: bytes) -> bytes:
    return described(0x73, encode_list(list(fields)))
