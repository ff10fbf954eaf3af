"""Escapes a property name that a Java client refuses. Every backend that reads such a message shows the original name."""

from __future__ import annotations

import re

ESCAPE_PREFIX = "jmsclient_escaped_"


def escape_name(name: str) -> str:
    """Return a Java identifier for a property name that the provider refuses."""
    return ESCAPE_PREFIX + re.sub(r"[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):x}_", name)


def unescape_name(name: str) -> str:
    """Reverse `escape_name`. Other names are returned unchanged."""
    if not name.startswith(ESCAPE_PREFIX):
        return name
    return re.sub(r"_((?:10|[0-9a-f])?[0-9a-f]{1,4})_", lambda match: chr(int(match[1], 16)), name.removeprefix(ESCAPE_PREFIX))
