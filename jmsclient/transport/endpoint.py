"""Describes a broker before and after connecting. Part of the backend contract; import these classes from `contract`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.urls.redaction import redact

EMBEDDED_PRODUCT = "jmsclient-embedded"


@dataclass(frozen=True, kw_only=True, slots=True)
class Endpoint:
    """A parsed URL. `address` is the part between scheme and `?`, without user information."""

    scheme: str
    address: str
    parameters: Mapping[str, str] = field(default_factory=dict, repr=False)
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    password_function: Callable[[], str] | None = field(default=None, repr=False)
    """A function that supplies `password` before each connection attempt. Backends ignore it."""
    client_id: str | None = None
    clock: Clock = SYSTEM_CLOCK

    def __str__(self) -> str:
        """Return the scheme and address without credentials, for logs and errors."""
        url = f"{self.scheme}:{self.address}"
        return redact(url) if self.address else url

    def __repr__(self) -> str:
        return f"Endpoint({str(self)!r}, username={self.username!r}, client_id={self.client_id!r})"


@dataclass(frozen=True, kw_only=True, slots=True)
class Peer:
    """The connected broker's `product` and `version`."""

    product: str
    version: str
    server: tuple[str, int] | None = field(default=None, compare=False)
    """The connected host and port, or None without a network connection."""
    name: str | None = field(default=None, compare=False)
    """The broker's own name, if one URL can lead to brokers with separate queues, as to IBM MQ's queue managers."""
    instance: str | None = field(default=None, compare=False)
    """`KIND:ID`, if all connections of that kind to this broker get the same id. Two brokers may have the same one too."""
