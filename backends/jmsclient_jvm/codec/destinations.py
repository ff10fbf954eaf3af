"""Translates destinations to and from Java."""

from __future__ import annotations

import threading
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import jpype
from cachetools import LRUCache

from jmsclient.destination import Destination, Topic, display_name
from jmsclient.errors import InvalidDestinationError
from jmsclient_jvm.context import JvmContext

# JMS cannot create a temporary destination from its name, so the Java objects are remembered, by vendor and address.
_temporaries: LRUCache[tuple[str, str], Any] = LRUCache(maxsize=10_000)
_lock = threading.Lock()  # guards `_temporaries`


def to_java(context: JvmContext, session: Any, destination: Destination, *, takes: bool = False) -> Any:
    """Return the Java destination. `takes` is True for a consumer that acknowledges every message on arrival."""
    with _lock:
        temporary = context.own_temporaries.get(destination.address, _temporaries.get((context.vendor, destination.address)))
    if temporary is not None and context.profile.reuses_temporary(destination):
        return temporary
    if destination.jndi and context.naming is None:
        raise InvalidDestinationError(f"{display_name(destination)} is a JNDI name, but the URL has no jndi.* parameters; add them")
    with context.naming_lock:
        java_destination = context.profile.java_destination(session, context.naming, destination, takes=takes)
    if not isinstance(java_destination, context.api.Topic if isinstance(destination, Topic) else context.api.Queue):
        raise InvalidDestinationError(
            f"{display_name(destination)} is a {type(java_destination).__name__}; give the name of a {destination.scheme}"
        )
    return java_destination


def is_pattern(address: str, source: Any) -> bool:
    """Return whether a consumer's destination may stand for several. For a JNDI name, only the Java `source` shows that."""
    return not set("*#>+,").isdisjoint(unquote(address) + _java_name(source))


@lru_cache(maxsize=1024)
def matching_queue(source: str, address: str) -> str | None:
    """Return `address` if it is one queue that the wildcard `source` matches. A virtual or composite destination is not."""
    if not source.startswith("queue:///") or not address.startswith("queue:///") or is_pattern(address, None):
        return None
    patterns, name = (unquote(text.removeprefix("queue:///")) for text in (source, address))
    for pattern in patterns.partition("?")[0].split(","):
        if fnmatchcase(name, pattern.replace(">", "*")) and (">" in pattern or pattern.count(".") == name.count(".")):
            return address
    return None


def _java_name(destination: Any) -> str:
    for getter in ("getTopicName", "getQueueName"):
        with suppress(jpype.JException, AttributeError):
            return str(getattr(destination, getter)()).partition("?")[0]
    return ""


def from_java(context: JvmContext, destination: Any) -> Destination:
    """Convert a Java destination to a `Destination`."""
    api = context.api
    converted = context.profile.python_destination(destination, is_queue=isinstance(destination, api.Queue))
    if isinstance(destination, (api.TemporaryQueue, api.TemporaryTopic)):
        with _lock:
            _temporaries[context.vendor, converted.address] = destination
    return converted
