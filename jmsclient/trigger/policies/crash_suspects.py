"""Recognises the messages that may be killing the worker. While a lane has one, `CrashGuard` limits it to one message at a time.

Rules: TR-58.
"""

from __future__ import annotations

from jmsclient.history.commands import Entry, State
from jmsclient.history.owner import is_dead
from jmsclient.transport.contract import Arrival

SUSPECT_DELIVERY_COUNT = 3
"""The lowest delivery count of a message that may have killed two workers."""


def is_suspect(arrival: Arrival, entry: Entry | None, *, is_serial: bool) -> bool:
    """Return whether a repeated run of the message was abandoned too."""
    if entry is None or arrival.delivery_count < SUSPECT_DELIVERY_COUNT:
        return False
    # A Duplicate that may have been through the same crashes counts until it is settled, because the culprit may be next.
    if entry.state is State.COMPLETED:
        return True
    is_in_repeated_run = entry.state is State.PROCESSING and entry.attempt >= 2
    if not is_in_repeated_run:
        return False
    # A run whose owner may be alive counts only in a serial trigger, which has to wait for it in any case.
    return not entry.lease_alive or is_serial or is_dead(entry.owner)
