"""Reads the file named by `?capabilities=FILE`, whose measurements override the broker's product profile.

`jmsclient probe` writes the file, and users may edit it. An unknown name or value raises an error that lists the valid ones.
"""

from __future__ import annotations

import json
import types
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from jmsclient.errors import ConfigurationError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer
from jmsclient_amqp.products.profiles import ProductProfile

FORMAT: Final = 1
QUIRKS: Final = (
    "modified",
    "counts",
    "first_acquirer",
    "keeps_returned",
    "counts_down",
    "forgets_what_it_sent",
    "releases_unheard",
)
"""The fields of `ProductProfile` that the file's "habits" object can override."""


@dataclass(frozen=True, slots=True)
class Measurements:
    """The contents of a capabilities file. The default instance overrides nothing."""

    path: str = ""
    broker: Peer | None = None
    capabilities: Mapping[str, Any] = field(default_factory=dict)
    quirks: Mapping[str, Any] = field(default_factory=dict)

    def apply_to_product(self, product: ProductProfile) -> ProductProfile:
        """Return the profile with the measured quirks applied."""
        return replace(product, **self.quirks) if self.quirks else product

    def apply_to_capabilities(self, capabilities: Capabilities) -> Capabilities:
        """Return the capabilities with the measured values applied."""
        return replace(capabilities, **self.capabilities) if self.capabilities else capabilities

    def mismatch_warning(self, peer: Peer) -> str | None:
        """Return a warning if the file was measured on a different broker product or version, and None otherwise."""
        if self.broker is None or self.broker == peer:
            return None
        measured_broker, current_broker = (f"{broker.product} {broker.version}".strip() for broker in (self.broker, peer))
        return f"{self.path} was measured on {measured_broker}, but the broker is {current_broker}: run `jmsclient probe` again"


def build_document(peer: Peer, findings: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON document for a capabilities file. `overrides` holds the `findings` that connections should apply."""
    return {
        "format": FORMAT,
        "broker": {"product": peer.product, "version": peer.version},
        "capabilities": {name: value for name, value in overrides.items() if name in _capability_types()},
        "habits": {name: value for name, value in overrides.items() if name in QUIRKS},
        "found": dict(findings),
    }


def read_measurements(path: str | None) -> Measurements:
    """Read a file of measurements. Raises ConfigurationError naming the file and what is wrong with it."""
    if path is None:
        return Measurements()
    try:
        with open(path, encoding="utf-8") as file:
            document = json.load(file)
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigurationError(
            f"capabilities={path}: the file cannot be read ({error}); create it with `jmsclient probe`"
        ) from error
    if not isinstance(document, dict) or document.get("format") != FORMAT:
        raise ConfigurationError(f"capabilities={path}: expected a file written by `jmsclient probe`, format {FORMAT}")
    capabilities = document.get("capabilities", {})
    quirks = document.get("habits", {})
    for part, known in ((capabilities, _capability_types()), (quirks, dict.fromkeys(QUIRKS, bool))):
        _check(path, part, known)
    broker = document.get("broker")
    peer = Peer(product=str(broker.get("product")), version=str(broker.get("version"))) if isinstance(broker, dict) else None
    return Measurements(path, peer, capabilities, quirks)


def _capability_types() -> dict[str, Any]:
    return get_type_hints(Capabilities)


def _check(path: str, section: Any, known_types: Mapping[str, Any]) -> None:
    if not isinstance(section, dict):
        raise ConfigurationError(f"capabilities={path}: expected an object, found {section!r}")
    for name, value in section.items():
        if name not in known_types:
            raise ConfigurationError(f"capabilities={path}: {name!r} is unknown; valid names: {', '.join(sorted(known_types))}")
        if not _matches_type(value, known_types[name]):
            raise ConfigurationError(f"capabilities={path}: {name}={value!r}: expected {_describe_type(known_types[name])}")


def _matches_type(value: Any, kind: Any) -> bool:
    if get_origin(kind) is Literal:
        return value in get_args(kind)
    if isinstance(kind, types.UnionType):  # the only union type is an optional number of seconds
        return value is None or (isinstance(value, int | float) and not isinstance(value, bool) and value > 0)
    return isinstance(value, bool)


def _describe_type(kind: Any) -> str:
    if get_origin(kind) is Literal:
        return ", ".join(map(repr, get_args(kind)))
    return "seconds or null" if isinstance(kind, types.UnionType) else "true or false"
