"""Divides a send at Artemis's `_AMQ_DUPL_ID`, and logs the messages that the broker drops for it."""

from __future__ import annotations

import logging
import threading
from collections import Counter, defaultdict
from collections.abc import Sequence

from cachetools import LRUCache

from jmsclient.destination import Destination, display_name
from jmsclient.events import emit
from jmsclient.message import PlainContent
from jmsclient.message.commit_groups import group_end
from jmsclient.transport.capabilities import DUPLICATE_ID

_lock = threading.Lock()
_unconfirmed: LRUCache[tuple[str, object], Counter[int]] = LRUCache(maxsize=100_000)
"""The hashes of the bodies whose commit was not confirmed, by route and id. It outlives the connection that was lost."""


def before_repeated_id(messages: Sequence[PlainContent]) -> Sequence[PlainContent]:
    """End a transaction before the message or group that repeats an id, because Artemis learns an id only at the commit."""
    ids = set[object]()
    start = 0
    while start < len(messages):
        end = group_end(messages, start + 1)
        own = {content.properties().get(DUPLICATE_ID) for content in messages[start:end]} - {None}
        if not ids.isdisjoint(own):
            break
        ids |= own
        start = end
    return messages[:start]


def record_commit(destination: Destination, messages: Sequence[PlainContent], *, is_confirmed: bool) -> None:
    """Remember the messages of an unconfirmed commit. A confirmed one proves that no earlier message with its ids has arrived."""
    if _unconfirmed or not is_confirmed:
        bodies = defaultdict[tuple[str, object], Counter[int]](Counter)
        for content in messages:
            if duplicate_id := content.properties().get(DUPLICATE_ID):
                bodies[destination.route, duplicate_id][hash(repr(content.body()))] += 1
        for key, hashes in bodies.items():
            with _lock:
                earlier = _unconfirmed.pop(key, hashes)
                if not is_confirmed:
                    _unconfirmed[key] = earlier | hashes


def log_drop(destination: Destination, content: PlainContent) -> None:
    """Warn of a dropped message, unless it repeats one whose commit was not confirmed."""
    duplicate_id = content.properties().get(DUPLICATE_ID)
    body = hash(repr(content.body()))
    with _lock:
        if is_repeat := (bodies := _unconfirmed.get((destination.route, duplicate_id), Counter[int]()))[body] > 0:
            bodies[body] -= 1
    advice = "it repeats a send that was not confirmed" if is_repeat else "if it is no duplicate, give it an id of its own"
    text = f"{display_name(destination)}: the broker dropped a message for its known {DUPLICATE_ID} {duplicate_id!r:.200}; {advice}"
    emit(
        "connection",
        "send_deduplicated",
        text,
        level=logging.INFO if is_repeat else logging.WARNING,
        destination=destination.address,
    )
