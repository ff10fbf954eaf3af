"""Sums the buffer counters of a connection's consumers, per destination and in total.

The totals show how many messages wait in client buffers, even when the broker reports an empty queue. Rules RA-26, RA-27.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from operator import attrgetter
from types import MappingProxyType

from jmsclient.buffer.buffer import BufferCounters

_COUNTER_NAMES = tuple(field.name for field in fields(BufferCounters))
_counter_values = attrgetter(*_COUNTER_NAMES)
ZERO_COUNTERS = BufferCounters(**dict.fromkeys(_COUNTER_NAMES, 0))


@dataclass(frozen=True, kw_only=True, slots=True)
class ReadAheadTotals:
    """A snapshot of the buffer counters of a connection's open and closed consumers."""

    total: BufferCounters
    """The sum over all destinations."""
    destinations: Mapping[str, BufferCounters]
    """The counters by address, such as `queue:///orders`."""


def sum_counters(counters: Iterable[BufferCounters]) -> BufferCounters:
    """Return the field-by-field sum of several consumers' counters."""
    columns = zip(*map(_counter_values, counters), strict=True)
    sums = dict(zip(_COUNTER_NAMES, map(sum, columns), strict=False))
    return BufferCounters(**sums) if sums else ZERO_COUNTERS


class CountersByDestination:
    """Accumulates the counters of closed consumers by destination. Only the connection's background executor may use it."""

    def __init__(self) -> None:
        self._closed: dict[str, BufferCounters] = {}

    def add_closed(self, address: str, counters: BufferCounters) -> None:
        """Add the final counters of a closed consumer to its destination's sum."""
        self._closed[address] = sum_counters((self._closed.get(address, ZERO_COUNTERS), counters))

    def totals(self, open_consumers: Iterable[tuple[str, BufferCounters]]) -> ReadAheadTotals:
        """Return the totals of the closed consumers and `open_consumers`, which are pairs of an address and counters."""
        by_address = dict(self._closed)
        for address, counters in open_consumers:
            by_address[address] = sum_counters((by_address.get(address, ZERO_COUNTERS), counters))
        return ReadAheadTotals(total=sum_counters(by_address.values()), destinations=MappingProxyType(by_address))
