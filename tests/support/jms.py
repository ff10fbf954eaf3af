"""Helpers for the tests of sessions, consumers and producers."""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient import MessageConsumer
from jmsclient.prefetch.intake import Intake
from tests.support.waiting import wait_until


def fill(consumer: MessageConsumer, count: int, *, taken: bool = False) -> None:
    """Have it ask for its window, as whoever receives does, until so many wait in its buffer, or so many `taken` ones."""
    shown = consumer.read_ahead
    consumer._core.intake.request_window()
    wait_until(lambda: (shown.buffered_taken if taken else shown.buffered_messages) == count)


def when(condition: Callable[[], object], call: Callable[[], object]) -> threading.Thread:
    """Have something done by another thread once a condition is true."""
    thread = threading.Thread(target=lambda: (wait_until(condition), call()), daemon=True)
    thread.start()
    return thread


def balance(intake: Intake) -> str:
    """RA-26: empty where fetched = delivered + buffered + held + released + purged + expired + discarded + refused."""
    c = intake.counters
    sums = c.delivered + c.buffered + c.held + c.released + c.purged + c.expired + c.discarded + c.refused
    return "" if c.fetched == sums else f"{c.fetched} fetched, but {sums} in all: {c}"
