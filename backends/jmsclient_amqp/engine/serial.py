"""Converts between 32-bit serial numbers on the wire and unbounded integers (AMQP 1.0 section 2.8.10, RFC 1982).

The engine counts transfers, deliveries and credit with Python integers, so comparisons need not handle wraparound. Only the low 32
bits are sent.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

MASK: Final = 0xFFFFFFFF
HALF_RANGE: Final = 1 << 31


def unwrap_serial(serial: int, reference: int) -> int:
    """Return the integer nearest to `reference` whose low 32 bits equal `serial`."""
    return reference + ((serial - reference + HALF_RANGE) & MASK) - HALF_RANGE


def remaining_credit(limit: int, count: int) -> int:
    """Return the credit of a link with delivery-count `count` that may send up to `limit`, clamped to 32 bits."""
    return min(max(0, limit - count), MASK)


def next_free_number(last: int, in_use: Container[int], limit: int) -> int:
    """Return the next free channel or handle after `last`, wrapping around at `limit`.

    Numbers rotate because some peers confuse a number that is reused at once with its previous session or link.
    """
    number = (last + 1) % limit
    while number in in_use:
        number = (number + 1) % limit
    return number
