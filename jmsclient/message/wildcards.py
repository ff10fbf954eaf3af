"""Recognises the destination names that stand for several destinations: wildcards, and ActiveMQ Classic's lists."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase

_SEVERAL = re.compile(r"[*>,]|(^|[./])[#+]($|[./])")


def names_several(name: str) -> bool:
    """Return whether a name has a wildcard of any broker, or is a list."""
    return _SEVERAL.search(name.partition("?")[0]) is not None


def listed_names(name: str) -> list[str]:
    """Return the members of a list such as `a,queue://b`, without Classic's optional prefix and options."""
    return [member for part in name.partition("?")[0].split(",") if (member := part.strip().removeprefix("queue://").strip())]


def matches_on_classic(source: str, name: str) -> bool:
    """Return whether a consumer of the wildcard or list `source` on ActiveMQ Classic reads the queue `name`."""
    return any(
        fnmatchcase(name, pattern.replace(">", "*")) and (">" in pattern or pattern.count(".") == name.count("."))
        for pattern in listed_names(source)
    )
