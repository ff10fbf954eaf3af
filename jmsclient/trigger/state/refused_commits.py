"""Remembers the commits that were refused for a known `_AMQ_DUPL_ID` or an oversized send, as every repeat would be. Thread-safe.

The refusal has returned the received message to the broker, so `on_error` can apply only to its next delivery. Any lane may get
that delivery, even before the refusal is known. Rules: TR-37.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from cachetools import LRUCache

from jmsclient.errors import JmsClientError, MessageFormatError, MessageTooLargeError, TransactionRolledBackError
from jmsclient.transport.sender import DuplicateIdError
from jmsclient.trigger.state.work_item import WorkItem, readable_body_hash

_KNOWN_ID = "the broker refused the handler's sends, because it already knows the _AMQ_DUPL_ID of one"
_lock = threading.Lock()  # guards `_refused`
_refused: LRUCache[object, JmsClientError] = LRUCache(maxsize=10_000)
_committing: dict[WorkItem, str] = {}  # needs no lock, because each use is one atomic call


@contextmanager
def watching_commit(trigger: str, item: WorkItem) -> Iterator[None]:
    """Remember the message if the commit in the block is refused."""
    _committing[item] = trigger
    try:
        yield
    except TransactionRolledBackError as error:
        with _lock:  # store new errors, because a traceback would keep the messages in memory
            if isinstance(error, DuplicateIdError):
                _refused[_key(trigger, item)] = MessageFormatError(_KNOWN_ID)
            elif isinstance(error.__cause__, MessageTooLargeError):
                _refused[_key(trigger, item)] = MessageTooLargeError(str(error))
        raise
    finally:
        del _committing[item]


def is_committing(trigger: str, item: WorkItem) -> bool:
    """Return whether another delivery of the message still waits for the result of its commit."""
    others = {} if item.arrival.delivery_count == 1 else _committing.copy()
    return any(other.id == item.id and _key(name, other) == _key(trigger, item) for other, name in others.items())


def refusal_of(trigger: str, item: WorkItem, *, forget: bool = False) -> JmsClientError | None:
    """Return why the commit of this message's last run was refused, or None."""
    if not _refused or (item.arrival.delivery_count == 1 and item.parked is None):
        return None
    with _lock:
        return (_refused.pop if forget else _refused.get)(_key(trigger, item), None)


def _key(trigger: str, item: WorkItem) -> object:
    return trigger, item.id, readable_body_hash(item.arrival.content)
