"""What waits in all client buffers of a connection, by destination and in all (RA-27).

So "depth 0 at the provider" can be read next to "n in client buffers". It adds up counters (RA-26) and knows nothing else; a
connection says which consumers there are, and keeps what closed ones had counted. Rules RA-26, RA-27.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from operator import attrgetter
from types import MappingProxyType

from jmsclient.prefetch.buffer import BufferCounters

_NAMES = tuple(field.name for field in fields(BufferCounters))
_values = attrgetter(*_NAMES)
ZERO_COUNTERS = BufferCounters(**dict.fromkeys(_NAMES, 0))


@dataclass(frozen=True, kw_only=True, slots=True)
class ReadAheadTotals:
    """A snapshot of the buffer counters of a connection's open and closed consumers."""

    total: BufferCounters
    """The sum over all destinations."""
    destinations: Mapping[str, BufferCounters]
    """The counters by address, such as `queue:///orders`."""


def sum_counters(counters: Iterable[BufferCounters]) -> BufferCounters:
    """The sum of several consumers' counters."""
    columns = zip(*map(_values, counters), strict=True)
    sums = dict(zip(_NAMES, map(sum, columns), strict=False))
    return BufferCounters(**sums) if sums else ZERO_COUNTERS


class CountersByDestination:
    """What consumers that are closed had counted, by destination. Not thread-safe: the connection's background executor adds and
    reads."""

    def __init__(self) -> None:
        self._closed: dict[str, BufferCounters] = {}

    def add_closed(self, address: str, counters: BufferCounters) -> None:
        """A consumer of that destination counted this, and counts no more."""
        self._closed[address] = sum_counters((self._closed.get(address, ZERO_COUNTERS), counters))

    def totals(self, open_consumers: Iterable[tuple[str, BufferCounters]]) -> ReadAheadTotals:
        """The counters of closed consumers and of `open_consumers` ones, which are open, together."""
        by_address = dict(self._closed)
        for address, counters in open_consumers:
            by_address[address] = sum_counters((by_address.get(address, ZERO_COUNTERS), counters))
        return ReadAheadTotals(total=sum_counters(by_address.values()), destinations=MappingProxyType(by_address))
