"""Remembers the dead letters that have ended a connection, because a broker may have no other way to refuse a large message.

The lost connection returns the received message to the broker, and any lane may get its next delivery. Thread-safe. Rules: TR-45.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cachetools import LRUCache

from jmsclient.errors import MessageTooLargeError, SendError
from jmsclient.message import Content
from jmsclient.transport.sender import SuspectedTooLargeError
from jmsclient.trigger.state.work_item import readable_body_hash

MAX_LOST_CONNECTIONS: Final = 2
"""One loss may have another cause."""
_lock = threading.Lock()  # guards `_losses`
_losses: LRUCache[object, int] = LRUCache(maxsize=10_000)


@contextmanager
def watching_dead_letter(received: Content) -> Iterator[None]:
    """Count the connections that the block's send ends. Raises MessageTooLargeError instead of running it once more."""
    if _losses and _add_losses(received, 0) >= MAX_LOST_CONNECTIONS:
        raise MessageTooLargeError(
            "the broker has closed the connection twice for this dead letter, as Classic does above its wireFormat.maxFrameSize; "
            "raise that limit, and restart the worker"
        )
    try:
        yield
    except SendError as error:
        if isinstance(error.__cause__, SuspectedTooLargeError):
            _add_losses(received, 1)
        raise


def _add_losses(received: Content, number: int) -> int:
    key = received.message_id, readable_body_hash(received)
    with _lock:
        total = _losses.get(key, 0) + number
        if total:
            _losses[key] = total
    return total
