"""Remembers the destinations that have blocked or refused a connection's sends. It calls no Java.

Uncommitted messages count towards a queue's limit, but no consumer can take them. A transaction can therefore fill a queue by
itself, and only a smaller one gets through.
"""

from __future__ import annotations

import time
from typing import Any

SMALL_PARTS_SECONDS = 60.0
"""Seconds after a blocked attempt for which the transactions to its destination stay small."""


class Congestion:
    """The blocked attempts and the transaction sizes of one connection, by route. Any thread may use it."""

    def __init__(self) -> None:
        self.blocked: dict[Any, str] = {}
        """Each `SendAttempt` that has a session to itself, with its route."""
        self.closing: dict[Any, str] = {}
        """Each slot that is being closed because its shared send was blocked, with its route."""
        self._parts: dict[str, tuple[int, int, float]] = {}
        """The next size, the largest size and the expiry. A lost update only costs another attempt, so there is no lock."""

    def affects(self, route: str) -> bool:
        """Return whether the destination blocks an attempt, or has done so recently."""
        return route in self.blocked.copy().values() or route in self.closing.copy().values() or self.part_size(route) is not None

    def part_size(self, route: str) -> int | None:
        """Return the most messages for the next transaction, or None for all."""
        size, _, expiry = self._parts.get(route, (None, 0, 0.0))
        return size if time.monotonic() < expiry else None

    def shrink(self, route: str, count: int) -> None:
        """Start again with one message, because `count` did not fit. The size then grows to half of that count."""
        now = time.monotonic()
        current = {name: part for name, part in self._parts.copy().items() if part[2] > now}
        self._parts = current | {route: (1, max(1, count // 2), now + SMALL_PARTS_SECONDS)}

    def committed(self, route: str, count: int) -> None:
        """Record that `count` messages did fit."""
        if part := self._parts.get(route):
            size, largest, expiry = part
            self._parts[route] = min(max(size, 2 * count), largest), largest, expiry
