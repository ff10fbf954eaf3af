"""Builds and checks the greetings that client and server exchange on connecting.

The protocol number changes whenever the protocol does. Both sides belong to this library, so their numbers must be equal.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from jmsclient.errors import ConfigurationError, StoreInUseError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer
from jmsclient_embedded.attach.frames import ProtocolError
from jmsclient_embedded.attach.values import from_json, to_json
from jmsclient_embedded.parameters import BrokerParameters, parse_parameters

PRODUCT = "jmsclient-embedded"
PROTOCOL = 2
_LOCAL_PARAMETERS = ("store", "attach", "private")


def greeting(parameters: Mapping[str, str], client_id: str | None, process: int | None = None) -> dict[str, Any]:
    """What a client says; `parameters` are its URL's, `process` its id, for whoever looks for who holds a message."""
    broker_parameters = {name: value for name, value in parameters.items() if name not in _LOCAL_PARAMETERS}
    return {
        "hello": {"product": PRODUCT, "protocol": PROTOCOL},
        "parameters": broker_parameters,
        "client_id": client_id,
        "process": process,
    }


def check_greeting(header: Mapping[str, Any], server_parameters: BrokerParameters) -> None:
    """Refuse who speaks another protocol, or asks for another broker than there is. Raises StoreInUseError, ConfigurationError."""
    check_protocol(header["hello"], "attaching process")
    client_parameters = header["parameters"]
    if not client_parameters:
        return
    if (
        replace(parse_parameters(client_parameters), store=server_parameters.store, private=server_parameters.private)
        != server_parameters
    ):
        raise ConfigurationError("the process that holds the store opened it with other parameters; use the same, or none")


def build_response(peer: Peer, capabilities: Capabilities) -> dict[str, Any]:
    """What the holder says."""
    return {"product": PRODUCT, "protocol": PROTOCOL, "version": peer.version, "capabilities": to_json(capabilities)}


def parse_response(hello: Mapping[str, Any]) -> tuple[Peer, Capabilities]:
    """Who the holder is and what it can do. Raises StoreInUseError for another protocol, ProtocolError for what is no answer."""
    check_protocol(hello, "process that holds the store")
    capabilities = from_json(hello.get("capabilities"))
    if not isinstance(capabilities, Capabilities):
        raise ProtocolError("the handshake response has no capabilities")
    return Peer(product=PRODUCT, version=str(hello.get("version"))), capabilities


def check_protocol(hello: Mapping[str, Any], peer_name: str) -> None:
    """Raises StoreInUseError."""
    product, protocol = hello.get("product"), hello.get("protocol")
    if product != PRODUCT or protocol != PROTOCOL:
        raise StoreInUseError(
            f"the {peer_name} speaks {product!r}, protocol {protocol!r}, and this side {PRODUCT!r}, protocol {PROTOCOL}: "
            "use the same version of jmsclient in both"
        )
