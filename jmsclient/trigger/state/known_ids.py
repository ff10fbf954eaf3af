"""Remembers the commits that Artemis has refused for a known `_AMQ_DUPL_ID`, because it would refuse every repeat. Thread-safe.

The refusal has returned the received message to the broker, so `on_error` can apply only to its next delivery. Any lane may get
that delivery, even before the refusal is known. Rules: TR-37.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from cachetools import LRUCache

from jmsclient.transport.sender import DuplicateIdError
from jmsclient.trigger.state.work_item import WorkItem, readable_body_hash

_lock = threading.Lock()  # guards `_refused`
_refused: LRUCache[object, bool] = LRUCache(maxsize=10_000)
_committing: dict[WorkItem, str] = {}  # needs no lock, because each use is one atomic call


@contextmanager
def watching_commit(trigger: str, item: WorkItem) -> Iterator[None]:
    """Remember the message if the commit in the block is refused."""
    _committing[item] = trigger
    try:
        yield
    except DuplicateIdError:
        with _lock:
            _refused[_key(trigger, item)] = True
        raise
    finally:
        del _committing[item]


def is_committing(trigger: str, item: WorkItem) -> bool:
    """Return whether another delivery of the message still waits for the result of its commit."""
    return any(other.id == item.id and _key(name, other) == _key(trigger, item) for other, name in _committing.copy().items())


def was_refused(trigger: str, item: WorkItem, *, forget: bool = False) -> bool:
    """Return whether the commit of this message's last run was refused."""
    if not _refused or (item.arrival.delivery_count == 1 and item.parked is None):
        return False
    with _lock:
        return bool((_refused.pop if forget else _refused.get)(_key(trigger, item), False))


def _key(trigger: str, item: WorkItem) -> object:
    return trigger, item.id, readable_body_hash(item.arrival.content)
