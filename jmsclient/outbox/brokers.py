"""Records in the name of an outbox queue which broker its messages are for.

A worker that knows its broker's addresses stores its messages under `via north:5672,south:5672 queue:///invoices`. Each broker's
messages thus have their own order and lease, and wait behind no other broker's. A name without addresses suits every relay.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

_PREFIX = "via "


def with_brokers(name: str, brokers: Iterable[str]) -> str:
    """Return the stored name of an outbox queue for the broker with these addresses, which contain no space or comma."""
    return f"{_PREFIX}{','.join(brokers)} {name}"


def without_brokers(stored_name: str) -> str:
    """Return the destination in the stored name of an outbox queue."""
    return stored_name.split(" ", 2)[-1] if stored_name.startswith(_PREFIX) else stored_name


def brokers_of(stored_name: str) -> list[str]:
    """Return the addresses in the stored name of an outbox queue."""
    return stored_name.split(" ", 2)[1].split(",") if stored_name.startswith(_PREFIX) else []


def is_for(stored_name: str, brokers: Collection[str]) -> bool:
    """Return whether a worker whose URL has these addresses sends the messages of this outbox queue."""
    recorded = brokers_of(stored_name)
    return not recorded or any(address in brokers for address in recorded)
