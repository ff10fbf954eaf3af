"""Decides whether the NAME of a table or variable stands for a destination (OP-4)."""

from __future__ import annotations

import re
from dataclasses import fields

from jmsclient.destination import Destination, Topic, parse_destination
from jmsclient.errors import InvalidDestinationError
from jmsclient.jms.settings.tables import TableValue, as_variable_name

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


def is_misspelling_of(value: TableValue, *names: str) -> bool:
    """Return whether an exact NAME is one edit away from one of the names, whatever their case."""
    spell = as_variable_name if value.from_environment else str.upper
    return "*" not in value.pattern and any(_is_one_edit(spell(value.pattern), spell(name)) for name in names)


def _is_one_edit(first: str, second: str) -> bool:
    """Return whether at most one character is added, replaced or swapped. A digit does not count, because it numbers siblings."""
    for _ in range(2):  # remove the common start, and then the common end
        while first and first[:1] == second[:1]:
            first, second = first[1:], second[1:]
        first, second = first[::-1], second[::-1]
    is_swap = len(first) == 2 and first == second[::-1]
    return (is_swap or max(len(first), len(second)) <= 1) and not any(map(str.isdigit, first + second))
