"""Builds the container id for a connection without a client id. It shows broker operators the host and process."""

from __future__ import annotations

import re
from typing import Final

_CONTAINER_ID: Final = re.compile(r"jmsclient-(.+)-(\d+)-[0-9a-f]{12}(?![0-9a-f])")
_UNSAFE_CHARACTERS: Final = re.compile(r"[^A-Za-z0-9.-]+")
_MAX_HOST_LENGTH: Final = 64


def container_id(host: str, process: int, token: str) -> str:
    """Return a unique container id. `token` must be twelve hexadecimal digits that are unique to the connection."""
    return f"jmsclient-{_UNSAFE_CHARACTERS.sub('.', host)[:_MAX_HOST_LENGTH] or 'unknown'}-{process}-{token}"


def parse_host_and_pid(name: str | None) -> tuple[str | None, int | None]:
    """Extract the host and process id from a container id or link name that this library created, or return (None, None)."""
    match = _CONTAINER_ID.match(name or "")
    return (match[1], int(match[2])) if match else (None, None)
