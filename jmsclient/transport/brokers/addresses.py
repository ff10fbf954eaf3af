"""Checks destination names that come from a message, such as a reply address or the origin of a dead letter.

These names are untrusted: any sender can write them, but a worker or operator uses them with its own permissions.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from jmsclient.destination import Destination, Topic, parse_destination
from jmsclient.errors import InvalidDestinationError

_MAX_NAME_LENGTH: Final = 1024
"""The maximum length of a name in characters. A broker closes the connection if a name does not fit in a frame."""
_REPLY_PROPERTIES: Final = ("targetClient", "CCSID", "encoding")
"""The properties with which an IBM MQ requester specifies the encoding of its reply."""
_MANAGEMENT_ADDRESS: Final = re.compile(
    r"""
    (activemq|hornetq)\.(management|notifications)                              # Artemis, WildFly
    | activemq\.(scheduler\.management|statistics\.|agent\b)                    # ActiveMQ Classic
    | \$(management|cbs)\b | ^\s*/management\b                                  # Broker-J, Service Bus, RabbitMQ
    | (^|/)\s*(?-i:SYSTEM\.(ADMIN|COMMAND|BROKER|CLUSTER|CHANNEL)\.)            # IBM MQ
    | \$sys\.admin | __JMQAdmin | \#SEMP/                                       # TIBCO EMS, OpenMQ, Solace
    """,
    re.IGNORECASE | re.VERBOSE,
)
# The prefixes that name a destination's kind. OpenMQ uses `temporary_destination`.
_KIND_PREFIX: Final = re.compile(r"((temp-)?(queue|topic)|anycast|multicast|temporary_destination)://")
_URL: Final = re.compile(r"://|(^|/)[\s\"']*(ldaps?|rmi|dns|iiop|iiopname|corbaname|corbaloc|ior|file|ejb):", re.IGNORECASE)
"""Matches names that are URLs. Some Java providers look up every name in JNDI, which follows a URL to any server."""
_FOREIGN_JNDI_NAME: Final = re.compile(r":|(^|[/\\])\.\.([/\\]|$)")
_LIST_OR_OPTIONS: Final = re.compile(r",|\?.*=")


@lru_cache(maxsize=256)
def plain_destination(uri: str, *, for_reply: bool = False) -> Destination:
    """Parse and validate a destination name that comes from a message.

    Args:
        uri: The name. It may be a JNDI name within the connection's own context.
        for_reply: Also allow IBM MQ's queue manager and message format.

    Raises:
        InvalidDestinationError: The name is malformed, or is not a single ordinary queue, topic or exchange.
    """
    destination = parse_destination(uri)
    if problem := _refusal_reason(destination, for_reply=for_reply):
        raise InvalidDestinationError(f"{uri!r:.200} comes from a message and is refused, because it {problem}")
    return destination


def usable_reply_address(uri: str | None) -> str | None:
    """Return a received reply address, or None if it is not safe to send to."""
    if uri is not None:
        try:
            plain_destination(uri, for_reply=True)
        except InvalidDestinationError:
            return None
    return uri


def _refusal_reason(destination: Destination, *, for_reply: bool) -> str | None:
    name = destination.name
    if len(name) > _MAX_NAME_LENGTH:
        return f"is longer than {_MAX_NAME_LENGTH} characters"
    if prefix := _KIND_PREFIX.match(name):
        name = name[prefix.end() :]
    allowed = _REPLY_PROPERTIES if for_reply else ()
    has_options = str(destination) != destination.route or any(key not in allowed for key, _ in destination.properties)
    # Topics are exempt, because the first level of a topic's name is parsed as if it were a queue manager.
    if destination.queue_manager and not for_reply and not isinstance(destination, Topic):
        return "names a queue manager"
    if has_options or _LIST_OR_OPTIONS.search(name):
        return "has options or lists several destinations"
    if _URL.search(name) or (destination.jndi and _FOREIGN_JNDI_NAME.search(destination.name.removeprefix("java:"))):
        return "names another server or naming provider"
    if _MANAGEMENT_ADDRESS.search(name):
        return "is a broker's management address"
    return None
