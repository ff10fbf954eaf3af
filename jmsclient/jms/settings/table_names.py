"""Decides whether the NAME of a table or variable stands for a destination (OP-4)."""

from __future__ import annotations

import re
from dataclasses import fields

from jmsclient.destination import Destination, Topic, parse_destination
from jmsclient.errors import InvalidDestinationError
from jmsclient.jms.settings.tables import TableValue

_URI_SYNTAX = re.compile(r"[:=%]|//|___")
"""Shows that a NAME is written as a URI. A variable has `___` for `://`."""


def applies_to(value: TableValue, destination: Destination) -> bool:
    """Return whether a value of `[destinations.NAME]` applies to a destination."""
    if not _URI_SYNTAX.search(value.pattern):  # "queue*" would match the URI of every queue
        return value.matches(destination.name)
    return value.matches(destination.name, destination.address) or is_uri_of(value, destination)


def is_uri_of(value: TableValue, destination: Destination) -> bool:
    """Return whether an exact NAME is a URI of the destination. It may leave out the queue manager and the options."""
    if "*" in value.pattern:
        return False
    has_first_level = isinstance(destination, Topic) and destination.queue_manager  # topic://prices/tea is not topic://tea
    if value.from_environment:  # a variable's NAME has lost its punctuation, so it cannot be parsed
        whole = f"{destination.queue_manager or ''}/{destination.name}"
        paths = (whole,) if has_first_level else (whole, destination.name)
        uris = () if destination.jndi else (f"{destination.scheme}://{path}" for path in paths)
        return value.matches(*uris, destination.route, str(destination))
    try:
        named = parse_destination(value.pattern)
    except InvalidDestinationError:
        return False
    if has_first_level and not named.queue_manager:
        return False
    given = [field.name for field in fields(named) if getattr(named, field.name) != field.default]
    return named.address == destination.address and all(getattr(named, name) == getattr(destination, name) for name in given)
