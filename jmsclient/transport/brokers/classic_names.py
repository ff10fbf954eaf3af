"""Recognises ActiveMQ Classic, and refuses STOMP's spelling of a destination, which would create an empty one of that name."""

from __future__ import annotations

from typing import Final

from jmsclient.destination import Destination, display_name
from jmsclient.errors import InvalidDestinationError
from jmsclient.transport.capabilities import Capabilities

_SPELLINGS: Final = {"/queue/": "", "/topic/": "topic:///"}


def is_classic(product: str, capabilities: Capabilities) -> bool:
    """Return whether a broker is Classic. Artemis's Java client reports the same product, but has no browse limit."""
    return product.lower().startswith("activemq") and capabilities.browse_limit is not None


def has_stomp_prefix(destination: Destination) -> bool:
    """Return whether the destination is written as `/queue/NAME` or `/topic/NAME`."""
    return destination.name.startswith(tuple(_SPELLINGS)) and not destination.jndi


def stomp_prefix_error(destination: Destination) -> InvalidDestinationError:
    """Return the error for a destination that `has_stomp_prefix`."""
    prefix = next(filter(destination.name.startswith, _SPELLINGS))
    spelling = _SPELLINGS[prefix] + destination.name.removeprefix(prefix)
    return InvalidDestinationError(
        f"{display_name(destination)}: only STOMP clients write {prefix}, and ActiveMQ Classic would take it as a part of the "
        f"name; write {spelling!r}"
    )
