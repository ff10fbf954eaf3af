"""Translates destinations to and from Java."""

from __future__ import annotations

import threading
from typing import Any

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
        temporary = _temporaries.get((context.vendor, destination.address))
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


def from_java(context: JvmContext, destination: Any) -> Destination:
    """Convert a Java destination to a `Destination`."""
    api = context.api
    converted = context.profile.python_destination(destination, is_queue=isinstance(destination, api.Queue))
    if isinstance(destination, (api.TemporaryQueue, api.TemporaryTopic)):
        with _lock:
            _temporaries[context.vendor, converted.address] = destination
    return converted
