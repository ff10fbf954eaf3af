"""Matches the trigger name that an operator types with the name that the worker uses."""

from __future__ import annotations

from collections.abc import Container

from jmsclient.destination import parse_destination
from jmsclient.errors import JmsClientError


def default_trigger_name(name: str) -> str:
    """Return the default name of a trigger on the destination `name`. A join is written as `and:orders,payments`."""
    kind, _, destinations = name.partition(":")
    try:
        if kind in ("and", "or", "xor") and destinations:
            return f"{kind}:" + ",".join(parse_destination(destination).address for destination in destinations.split(","))
        return parse_destination(name).address
    except JmsClientError:  # not a destination, so it can only be an explicit name
        return name


def match_trigger(name: str, known: Container[str]) -> str:
    """Return the known trigger name that `name` refers to, or `name` if there is none. An exact match wins."""
    default = default_trigger_name(name)
    return default if name not in known and default in known else name
