"""Parses an AMQP URL into an address, credentials and connection settings.

An unknown parameter raises an error that lists the valid ones. Errors never contain secrets.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from typing import Final, Literal
from urllib.parse import unquote

from jmsclient.errors import ConfigurationError
from jmsclient.transport.contract import Endpoint
from jmsclient.urls.parameters import UrlParameters, parse_integer
from jmsclient.urls.redaction import HOST_NAME

PORTS: Final = {"amqp": 5672, "amqps": 5671}
MECHANISMS: Final = ("EXTERNAL", "SCRAM-SHA-512", "SCRAM-SHA-256", "SCRAM-SHA-1", "PLAIN", "ANONYMOUS")
"""The supported SASL mechanisms, in order of preference."""
RABBITMQ_VHOST: Final = "vhost:"
"""The prefix of a virtual host's name in the open frame. Without this prefix, RabbitMQ uses its default virtual host."""
_MIN_IDLE_TIMEOUT: Final = 2.0
_MIN_DRAIN_TIMEOUT: Final = 1.0
_MIN_FRAME_SIZE: Final = 512
_MIN_MESSAGE_SIZE: Final = 1 << 16
_DECLARE_CHOICES: Final[dict[str, Literal["quorum", "classic", "no"]]] = {"quorum": "quorum", "classic": "classic", "no": "no"}
_SERVICE_BUS_SUFFIX: Final = ".servicebus.windows.net"
"""The suffix of Azure Service Bus host names."""
_PARAMETERS: Final = (
    "sasl", "insecure_plain", "vhost", "idle_timeout", "max_frame_bytes", "provider", "ca_file", "cert_file", "key_file",
    "key_password", "verify", "drain_timeout", "max_message_bytes", "declare", "capabilities", "announced_backups",
    "check_addresses",
)  # fmt: skip
_EQUIVALENT_PARAMETERS: Final = {
    "heartbeat": "idle_timeout=SECONDS",
    "amqp.idleTimeout": "idle_timeout=SECONDS",
    "amqp.vhost": "vhost=NAME",
    "cacertfile": "ca_file=FILE",
    "certfile": "cert_file=FILE",
    "keyfile": "key_file=FILE",
    "transport.trustStoreLocation": "ca_file=FILE, in PEM format",
    "transport.keyStoreLocation": "cert_file=FILE&key_file=FILE, in PEM format",
    "jms.username": "USER:PASSWORD@ before the host",
}
"""The replacement to suggest for each URL parameter of RabbitMQ's clients and Qpid JMS."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The address, credentials and options from an AMQP URL.

    Attributes:
        insecure_plain: Whether to send a password in clear text to another machine.
        idle_timeout: The seconds without data after which the connection counts as lost. 0 disables the timeout.
        drain_timeout: The seconds without a response to a drain after which the link counts as lost (IF-18). 0 disables it.
        max_message: The size in bytes of the largest message to receive.
        provider: The broker profile to use instead of the one that matches the broker's open frame.
        capabilities: The path of a file of measured broker behaviour, written by `jmsclient probe`.
        declare: The type with which to declare a missing queue, if the broker does not create queues itself.
        verify: Whether to verify the broker's certificate.
        check_addresses: Whether to refuse a send to Artemis's `ADDRESS::QUEUE` if the queue belongs to another address.
    """

    host: str
    port: int
    tls: bool
    username: str | None
    password: str | None = field(repr=False)
    mechanisms: tuple[str, ...] = MECHANISMS
    insecure_plain: bool = False
    vhost: str | None = None
    idle_timeout: float = 30.0
    drain_timeout: float = 60.0
    max_frame: int = 16384
    max_message: int = 1 << 27
    provider: str | None = None
    capabilities: str | None = None
    declare: Literal["quorum", "classic", "no"] = "quorum"
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    key_password: str | None = field(default=None, repr=False)
    verify: bool = True
    announced_backups: bool = True
    check_addresses: bool = True

    @property
    def loopback(self) -> bool:
        """Whether the broker is on this machine, so that the traffic does not cross a network."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def lacks_certificate(self) -> bool:
        """Whether the connection uses TLS without a client certificate."""
        return self.tls and self.cert_file is None

    @property
    def peer(self) -> str:
        """The broker's address, for errors and logs."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'amqps' if self.tls else 'amqp'}://{host}:{self.port}"


def parse_endpoint(endpoint: Endpoint) -> Settings:
    """Return the settings for an endpoint. Raises ConfigurationError that names an invalid parameter and its valid values."""
    scheme = endpoint.scheme
    host, port = _authority(endpoint)
    query = endpoint.parameters
    unknown = [name for name in query if name not in _PARAMETERS]
    # Do not show the unknown name, because it may be the rest of a password that contains "&".
    if unknown and "key_password" in query:
        raise ConfigurationError(
            f"the {scheme}: URL has an unknown parameter; write & in a password as %26, and use {', '.join(_PARAMETERS)}"
        )
    if unknown:
        advice = (
            f"write {_EQUIVALENT_PARAMETERS[unknown[0]]}"
            if unknown[0] in _EQUIVALENT_PARAMETERS
            else f"valid parameters: {', '.join(_PARAMETERS)}"
        )
        raise ConfigurationError(f"the {scheme}: URL has no parameter {unknown[0]!r}; {advice}")
    tls = scheme == "amqps"
    if not tls:
        for name in ("ca_file", "cert_file", "key_file", "key_password", "verify"):
            if name in query:
                raise ConfigurationError(f"{name} is for TLS; write the URL as amqps://…, or leave it out")
    if ("cert_file" in query) != ("key_file" in query) and "key_file" in query:
        raise ConfigurationError("key_file needs cert_file, the matching certificate")
    parameters = UrlParameters(query)
    return Settings(
        host=host,
        port=port,
        tls=tls,
        username=endpoint.username,
        password=endpoint.password,
        mechanisms=_mechanisms(query.get("sasl")),
        insecure_plain=parameters.boolean("insecure_plain", default=False),
        vhost=_vhost(endpoint),
        idle_timeout=_number_at_least(parameters, "idle_timeout", 30.0, _MIN_IDLE_TIMEOUT, or_zero=True),
        drain_timeout=_number_at_least(parameters, "drain_timeout", 60.0, _MIN_DRAIN_TIMEOUT, or_zero=True),
        max_frame=int(_number_at_least(parameters, "max_frame_bytes", 16384, _MIN_FRAME_SIZE)),
        max_message=int(_number_at_least(parameters, "max_message_bytes", 1 << 27, _MIN_MESSAGE_SIZE)),
        provider=query.get("provider", "service-bus" if host.lower().endswith(_SERVICE_BUS_SUFFIX) else None),
        capabilities=query.get("capabilities"),
        declare=parameters.choice("declare", _DECLARE_CHOICES["quorum"], _DECLARE_CHOICES),
        announced_backups=parameters.boolean("announced_backups", default=True),
        check_addresses=parameters.boolean("check_addresses", default=True),
        ca_file=query.get("ca_file"),
        cert_file=query.get("cert_file"),
        key_file=query.get("key_file"),
        key_password=query.get("key_password"),
        verify=parameters.boolean("verify", default=True),
    )


def _vhost(endpoint: Endpoint) -> str | None:
    """Return the URL's virtual host. On RabbitMQ, prefer `amqp://host/NAME` to `?vhost=NAME`, which takes a second handshake."""
    path = endpoint.address.removeprefix("//").partition("/")[2]
    if not path:
        return endpoint.parameters.get("vhost")
    if "vhost" in endpoint.parameters:
        raise ConfigurationError(f"the {endpoint.scheme}: URL names a virtual host in its path and in ?vhost=; remove one")
    if "/" in path[1:]:  # Celery writes the virtual host / as amqp://host//
        raise ConfigurationError(f"the path of the {endpoint.scheme}: URL is one virtual host; write a / in its name as %2F")
    return RABBITMQ_VHOST + unquote(path)


def _authority(endpoint: Endpoint) -> tuple[str, int]:
    scheme = endpoint.scheme
    authority = endpoint.address.removeprefix("//").partition("/")[0]
    if authority.startswith("["):
        host, bracket, rest = authority[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ConfigurationError(f"the IPv6 address in the {scheme}: URL has no closing bracket")
        port = rest[1:]
    else:
        host, _, port = authority.partition(":")
        if ":" in port:
            raise ConfigurationError(f"write an IPv6 address in brackets: {scheme}://[::1]:5672")
    if not host or not HOST_NAME.fullmatch(host):
        raise ConfigurationError(f"write the URL as {scheme}://host:port")
    number = parse_integer(port) or 0
    if port and not (port.isascii() and port.isdigit() and 0 < number < 65536):
        raise ConfigurationError(f"the port of the {scheme}: URL: expected a number from 1 to 65535")
    return host, number or PORTS[scheme]


def _mechanisms(value: str | None) -> tuple[str, ...]:
    if value is None:
        return MECHANISMS
    names = tuple(name.strip().upper() for name in value.split(",") if name.strip())
    unknown = [name for name in names if name not in MECHANISMS]
    if unknown or not names:
        raise ConfigurationError(f"sasl={value!r}: expected one or more of {', '.join(MECHANISMS)}, separated by commas")
    return names


def _number_at_least(parameters: UrlParameters, name: str, default: float, minimum: float, *, or_zero: bool = False) -> float:
    expected = f"a number >= {minimum:g}{', or 0 for none' if or_zero else ''}"
    return parameters.number(name, default, expected, lambda value: minimum <= value < 1e9 or (or_zero and value == 0))
