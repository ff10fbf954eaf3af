"""Serial numbers: 32 bits on the wire, numbers that never wrap around in here.

The engine counts transfers, deliveries and credit with Python's integers, so that every comparison is a plain one; only the last 32
bits of a number travel. Pure. Source: AMQP 1.0 section 2.8.10; RFC 1982.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

MASK: Final = 0xFFFFFFFF
HALF: Final = 1 << 31


def unwrap_serial(serial: int, reference: int) -> int:
    """The number whose last 32 bits are `serial` and that is nearest to `reference`."""
    return reference + ((serial - reference + HALF) & MASK) - HALF


def remaining_credit(limit: int, count: int) -> int:
    """The credit of a link that may send up to `limit` and is at `count`, as it travels."""
    return min(max(0, limit - count), MASK)


def next_free_number(last: int, in_use: Container[int], limit: int) -> int:
    """A channel or handle below `limit` that is not taken, after the one that was given last: what was freed a moment ago, some
    peers still think of as what it was."""
    number = (last + 1) % limit
    while number in in_use:
        number = (number + 1) % limit
    return number
