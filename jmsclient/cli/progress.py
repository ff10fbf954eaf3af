"""Reports the progress of long commands on stderr. A command that ends quickly prints nothing."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import TypeVar

from jmsclient.cli.output import echo

T = TypeVar("T")
INTERVAL = 2.0
"""Seconds before the first report, and between reports."""


class Progress:
    """Counts the messages of one activity. It prints whole lines, which suit both a terminal and a log."""

    def __init__(self, activity: str, total: int | None = None) -> None:
        self.count = 0
        self._activity = activity
        self.total = total
        self._reported_at = time.monotonic()

    def advance(self, count: int = 1) -> None:
        self.count += count
        if time.monotonic() - self._reported_at >= INTERVAL:
            self._reported_at = time.monotonic()
            echo(f"{self._activity}: {self.count:,} {'so far' if self.total is None else f'of {self.total:,}'}", err=True)

    def track(self, items: Iterable[T]) -> Iterator[T]:
        """Yield the items, and count each when the caller has finished with it."""
        for item in items:
            yield item
            self.advance()
