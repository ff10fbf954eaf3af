"""Helpers for the tests of sessions, consumers and producers."""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient import Message, MessageConsumer
from jmsclient.buffer.intake import Intake
from tests.support.waiting import TIMEOUT, wait_until


def receive_message(consumer: MessageConsumer) -> Message:
    """Receive a message, and fail if none arrives."""
    message = consumer.receive(TIMEOUT)
    assert message is not None
    return message


def fill(consumer: MessageConsumer, count: int, *, taken: bool = False) -> None:
    """Request the consumer's prefetch window and wait until `count` messages are buffered.

    With `taken`, count only taken messages.
    """
    status = consumer.read_ahead
    consumer._core.intake.request_window()
    wait_until(lambda: (status.buffered_taken if taken else status.buffered_messages) == count)


def when(condition: Callable[[], object], call: Callable[[], object]) -> threading.Thread:
    """Start a thread that runs `call` as soon as the condition is true."""
    thread = threading.Thread(target=lambda: (wait_until(condition), call()), daemon=True)
    thread.start()
    return thread


def counter_mismatch(intake: Intake) -> str:
    """Return a description of the mismatch if the counters do not account for every fetched message, or else "" (RA-26)."""
    counters = intake.counters
    total = (
        counters.delivered
        + counters.buffered
        + counters.held
        + counters.released
        + counters.purged
        + counters.expired
        + counters.discarded
    )
    return "" if counters.fetched == total else f"{counters.fetched} fetched, but {total} in all: {counters}"
