"""Translates destinations to and from Java."""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import jpype
from cachetools import LRUCache

from jmsclient.destination import Destination, Topic, display_name, parse_destination
from jmsclient.errors import DestinationPausedError, InvalidDestinationError
from jmsclient.message.wildcards import matches_on_classic
from jmsclient.message.wire import WireDetails, wants_non_persistent_reply
from jmsclient.transport.brokers.classic_names import has_stomp_prefix, stomp_prefix_error
from jmsclient.transport.brokers.replies import has_ccsid, is_reply_with_ccsid
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.profiles.urls import PROVIDER_URL

# JMS cannot create a temporary destination from its name, so the Java objects are remembered, by vendor and address.
_temporaries: LRUCache[tuple[str, str], Any] = LRUCache(maxsize=10_000)
_created: LRUCache[tuple[str, str], bool] = LRUCache(maxsize=10_000)
"""The keys of `_temporaries` that this process has created. The others only implement a temporary interface."""
_resolved: LRUCache[tuple[str | None, str], bool] = LRUCache(maxsize=10_000)
"""The names that have resolved on any connection, each with the URL of its naming service."""
_replies_with_ccsid: LRUCache[str, bool] = LRUCache(maxsize=10_000)
"""The routes with a CCSID that have arrived as a JMSReplyTo. Only this shows that a producer's own send is a reply."""
_lock = threading.Lock()  # guards these caches


def to_java(context: JvmContext, session: Any, destination: Destination, *, takes: bool = False) -> Any:
    """Return the Java destination. `takes` is True for a consumer whose read ahead takes every message on arrival."""
    with _lock:
        temporary = context.own_temporaries.get(destination.address, _temporaries.get((context.vendor, destination.address)))
    if temporary is not None and context.profile.reuses_temporary(destination):
        return temporary
    if destination.jndi and context.naming is None:
        raise InvalidDestinationError(f"{display_name(destination)} is a JNDI name, but the URL has no jndi.* parameters; add them")
    java_destination = _resolve(context, session, destination, takes=takes)
    if not isinstance(java_destination, context.api.Topic if isinstance(destination, Topic) else context.api.Queue):
        raise InvalidDestinationError(
            f"{display_name(destination)} is a {type(java_destination).__name__}; give the name of a {destination.scheme}"
        )
    return java_destination


def check_spelling(context: JvmContext, session: Any, destination: Destination) -> None:
    """Raise InvalidDestinationError if a producer or consumer on ActiveMQ Classic uses STOMP's name for its destination."""
    if has_stomp_prefix(destination) and context.profile.activemq_broker(session) == "classic":
        raise stomp_prefix_error(destination)


def java_reply_to(context: JvmContext, session: Any, address: str, wire: WireDetails | None = None) -> Any:
    """Return the Java destination for JMSReplyTo. It need not exist, so that a request can outlive its requester."""
    destination = parse_destination(address)
    try:
        target = to_java(context, session, destination)
        if wants_non_persistent_reply(wire, address):
            context.profile.set_non_persistent(target)
        return target
    except jpype.JException as exception:
        is_missing = not destination.jndi and isinstance(context.translate(exception), InvalidDestinationError)
        if is_missing and (target := context.profile.missing_destination(destination)) is not None:
            return target
        raise


def _resolve(context: JvmContext, session: Any, destination: Destination, *, takes: bool) -> Any:
    """Create or look up a Java destination. Raises DestinationPausedError if its JNDI name has disappeared."""
    key = context.settings.jndi.get(PROVIDER_URL.removeprefix("jndi.")), destination.route
    try:
        with context.naming_lock:
            target = context.profile.java_destination(session, context.naming, destination, takes=takes)
    except jpype.JClass("javax.naming.NameNotFoundException"):
        with _lock:
            if not _resolved.get(key):
                raise
        raise DestinationPausedError(
            f"the JNDI name {display_name(destination)} is no longer bound; retry after its server has restarted or migrated"
        ) from None
    if context.naming is not None:
        with _lock:
            _resolved[key] = True
    return target


def is_temporary(context: JvmContext, destination: Destination, target: Any) -> bool:
    """Return whether a destination, whose Java object is `target`, is known to be temporary."""
    with _lock:
        is_created = destination.address in context.own_temporaries or (context.vendor, destination.address) in _created
    return is_created or context.profile.is_temporary(context.api, target)


def is_known_temporary(context: JvmContext, address: str) -> bool:
    """Return whether this is a temporary destination whose Java object is remembered, so that `to_java` asks no broker for it."""
    with _lock:
        return address in context.own_temporaries or (context.vendor, address) in _temporaries


def note_reply_to(destination: Destination) -> None:
    """Remember a received message's JMSReplyTo if its requester has chosen a CCSID."""
    if destination.properties and has_ccsid(destination):
        with _lock:
            _replies_with_ccsid[destination.route] = True


def has_requesters_ccsid(destination: Destination) -> bool:
    """Return whether the destination's CCSID is a requester's wish, which must not keep its reply from being sent."""
    with _lock:
        return is_reply_with_ccsid(destination) or destination.route in _replies_with_ccsid


def is_pattern(address: str, source: Any) -> bool:
    """Return whether a consumer's destination may stand for several. For a JNDI name, only the Java `source` shows that."""
    return not set("*#>+,").isdisjoint(unquote(address) + java_name(source))


@lru_cache(maxsize=1024)
def matching_queue(source: str, address: str) -> str | None:
    """Return `address` if it is one queue that the wildcard `source` matches. A virtual or composite destination is not."""
    if not source.startswith("queue:///") or not address.startswith("queue:///") or is_pattern(address, None):
        return None
    patterns, name = (unquote(text.removeprefix("queue:///")) for text in (source, address))
    return address if matches_on_classic(patterns, name) else None


def java_name(destination: Any) -> str:
    """Return the provider's name of a Java destination without its options, or an empty string."""
    for getter in ("getTopicName", "getQueueName"):
        with suppress(jpype.JException, AttributeError):
            if name := getattr(destination, getter)():
                return str(name).partition("?")[0]
    return ""


def from_java(context: JvmContext, destination: Any, *, created_as: str | None = None) -> Destination:
    """Convert a Java destination to a `Destination`. `created_as` is "queue" or "topic" for a new temporary destination."""
    api = context.api
    is_queue = created_as == "queue" if created_as else context.profile.is_queue(api, destination)
    converted = context.profile.python_destination(destination, is_queue=is_queue)
    if isinstance(destination, (api.TemporaryQueue, api.TemporaryTopic)):
        with _lock:
            _temporaries[context.vendor, converted.address] = destination
            if created_as:
                _created[context.vendor, converted.address] = True
    return converted
