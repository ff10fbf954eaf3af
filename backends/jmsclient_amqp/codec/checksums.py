"""Recognizes a message that the broker delivers again, even if it has no id."""

from __future__ import annotations

from itertools import permutations
from math import factorial
from typing import Final
from zlib import crc32

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.values import split_map
from jmsclient_amqp.primitives import skip

_MAX_ORDERS: Final = factorial(8)
_MAX_CHECKED_BYTES: Final = 1 << 29


def bare_message(content: AmqpContent) -> memoryview:
    """Return the encoded message without its header and annotations, which a broker may change."""
    raw = content.encoded()
    sections = content.sections
    offset = sections.annotations or sections.header
    return memoryview(raw)[skip(raw, offset) if offset else 0 :]


def may_have_checksum(content: AmqpContent, checksum: int) -> bool:
    """Return whether the whole encoded message has this CRC-32, with its annotations in any order.

    The answer is also True if there are too many orders to try.
    """
    raw = content.encoded()
    offset = content.sections.annotations
    try:
        entries = [key + value for key, value in split_map(raw, offset).values()]
    except MessageFormatError:
        entries = []
    if factorial(len(entries)) > min(_MAX_ORDERS, _MAX_CHECKED_BYTES // len(raw)):
        return True
    end = skip(raw, offset) if entries else 0
    before = crc32(raw[: end - sum(map(len, entries))])
    after = raw[end:]
    return any(crc32(after, crc32(b"".join(order), before)) == checksum for order in permutations(entries))
