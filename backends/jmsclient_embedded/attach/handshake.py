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
from jmsclient.transport.endpoint import EMBEDDED_PRODUCT
from jmsclient_embedded.attach.frames import ProtocolError
from jmsclient_embedded.attach.values import from_json, to_json
from jmsclient_embedded.parameters import BrokerParameters, parse_parameters

PRODUCT = "jmsclient-embedded"
PROTOCOL = 3
_LOCAL_PARAMETERS = ("store", "attach", "private")


def greeting(parameters: Mapping[str, str], client_id: str | None, process: int | None = None) -> dict[str, Any]:
    """Build the client's greeting.

    `parameters` come from the client's URL. `process` is the client's process id. Administration tools list that id next to the
    messages that the client holds.
    """
    broker_parameters = {name: value for name, value in parameters.items() if name not in _LOCAL_PARAMETERS}
    return {
        "hello": {"product": PRODUCT, "protocol": PROTOCOL},
        "parameters": broker_parameters,
        "client_id": client_id,
        "process": process,
    }


def check_greeting(header: Mapping[str, Any], server_parameters: BrokerParameters) -> None:
    """Validate a client's greeting.

    Raises:
        StoreInUseError: The client uses another protocol version.
        ConfigurationError: The client's broker parameters differ from the server's.
    """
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
    """Build the server's response to a greeting."""
    return {"product": PRODUCT, "protocol": PROTOCOL, "version": peer.version, "capabilities": to_json(capabilities)}


def parse_response(hello: Mapping[str, Any]) -> tuple[Peer, Capabilities]:
    """Return the server's identity and capabilities from its response to the greeting.

    Raises StoreInUseError if the server uses another protocol version, and ProtocolError if the response is invalid.
    """
    check_protocol(hello, "process that holds the store")
    capabilities = from_json(hello.get("capabilities"))
    if not isinstance(capabilities, Capabilities):
        raise ProtocolError("the handshake response has no capabilities")
    return Peer(product=EMBEDDED_PRODUCT, version=str(hello.get("version"))), capabilities


def check_protocol(hello: Mapping[str, Any], peer_name: str) -> None:
    """Raise StoreInUseError unless the peer uses the same product and protocol version."""
    product = hello.get("product")
    protocol = hello.get("protocol")
    if product != PRODUCT or protocol != PROTOCOL:
        raise StoreInUseError(
            f"the {peer_name} speaks {product!r}, protocol {protocol!r}, and this side {PRODUCT!r}, protocol {PROTOCOL}: "
            "use the same version of jmsclient in both"
        )
