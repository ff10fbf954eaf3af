"""Helpers for the tests of sessions, consumers and producers."""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient import MessageConsumer
from jmsclient.prefetch.intake import Intake
from tests.support.waiting import wait_until


def fill(consumer: MessageConsumer, count: int, *, taken: bool = False) -> None:
    """Request the consumer's prefetch window and wait until `count` messages are buffered.

    With `taken`, count only taken messages.
    """
    shown = consumer.read_ahead
    consumer._core.intake.request_window()
    wait_until(lambda: (shown.buffered_taken if taken else shown.buffered_messages) == count)


def when(condition: Callable[[], object], call: Callable[[], object]) -> threading.Thread:
    """Start a thread that runs `call` as soon as the condition is true."""
    thread = threading.Thread(target=lambda: (wait_until(condition), call()), daemon=True)
    thread.start()
    return thread


def balance(intake: Intake) -> str:
    """Return a description of the mismatch if the counters do not account for every fetched message, or else "" (RA-26)."""
    c = intake.counters
    sums = c.delivered + c.buffered + c.held + c.released + c.purged + c.expired + c.discarded + c.refused
    return "" if c.fetched == sums else f"{c.fetched} fetched, but {sums} in all: {c}"
