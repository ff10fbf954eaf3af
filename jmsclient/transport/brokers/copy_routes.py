"""Makes a copy, such as a dead letter, keep its properties on IBM MQ, where a destination can omit the header that holds them.

Without its properties, a dead letter has no reason or origin, and its requeue counts as a Duplicate or as another message.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.transport.capabilities import Capabilities

_WITH_HEADER: Final = {"targetClient": "0", "messageBody": "0"}
"""The values with which IBM's client writes an MQRFH2 header. They also override those of a JNDI entry."""
_HEADER_PROPERTIES: Final = ("targetclient", "messagebody", "messagebodystyle")
"""The names of those properties and of their Java setters, in lower case."""


def copy_route(destination: Destination, capabilities: Capabilities) -> Destination:
    """Return the form of a destination through which a copy keeps its properties."""
    if not capabilities.destination_properties or type(destination) not in (Queue, Topic):
        return destination
    kept = {name: value for name, value in destination.properties if name.lower() not in _HEADER_PROPERTIES}
    if capabilities.reply_rule == "ibm_mq":
        kept |= _WITH_HEADER
    return replace(destination, properties=tuple(kept.items()))
