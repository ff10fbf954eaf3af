"""Builds and decodes AMQP message sections."""

from __future__ import annotations

from dataclasses import replace

from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.layout_cache import Finder
from jmsclient_amqp.primitives import described, listed
from jmsclient_amqp.products.addresses import Naming
from jmsclient_amqp.products.profiles import GENERIC

PLAIN = Naming()
ARRIVED = 1000.0


def content(raw: bytes, *, topic: bool = False, naming: Naming = PLAIN, counts_down: bool = False) -> AmqpContent:
    found = Finder().find(raw)
    product = replace(GENERIC, naming=naming, counts_down=counts_down)
    return AmqpContent(raw, found.sections, found.header, product, topic, found.expires_at(ARRIVED))


def properties(*fields: bytes) -> bytes:
    return described(0x73, listed(list(fields)))
