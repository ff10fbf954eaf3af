"""Reads the backup brokers that a peer announces in its open frame."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from jmsclient.transport.contract import Endpoint
from jmsclient.urls.redaction import HOST_NAME

MAX_BACKUPS: Final = 8


def announced_backups(endpoint: Endpoint, properties: Mapping[Any, Any]) -> tuple[Endpoint, ...]:
    """Return an endpoint for each valid entry of `failover-server-list`.

    Only the host and port come from the peer. The scheme and parameters stay those of `endpoint`, so an announcement cannot
    turn off TLS or its checks.
    """
    entries = properties.get("failover-server-list")
    if not isinstance(entries, list):
        return ()
    _, slash, path = endpoint.address.removeprefix("//").partition("/")
    authorities = filter(None, map(_authority, entries[:MAX_BACKUPS]))
    return tuple(replace(endpoint, address=f"//{authority}{slash}{path}") for authority in authorities)


def _authority(entry: object) -> str | None:
    if not isinstance(entry, Mapping):
        return None
    host, port = entry.get("network-host"), str(entry.get("port"))
    if not isinstance(host, str) or not (host := host.strip("[]")) or not HOST_NAME.fullmatch(host):
        return None
    if not (len(port) <= 5 and port.isdecimal() and 0 < int(port) < 65536):
        return None
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
