"""Refuses STOMP's spelling of a destination on ActiveMQ Classic, which would create an empty destination of that whole name."""

from __future__ import annotations

from typing import Final

from jmsclient.destination import Destination, display_name
from jmsclient.errors import InvalidDestinationError

_SPELLINGS: Final = {"/queue/": "", "/topic/": "topic:///"}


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
