"""Translates the connection strings of hosted brokers and other clients, or explains what to write instead."""

from __future__ import annotations

import re
from urllib.parse import quote

from jmsclient.errors import ConfigurationError
from jmsclient.transport.credentials import check_text

ALIASES = {"amqp+ssl": "amqps", "amqp+nio": "amqp", "amqp+nio+ssl": "amqps", "pyamqp": "amqp"}
_SERVICE_BUS_FORMAT = "Endpoint=sb://HOST/;SharedAccessKeyName=NAME;SharedAccessKey=KEY"
_AMQP_ADVICE = "use the broker's AMQP 1.0 port: amqp://USER:PASSWORD@HOST:5672, or amqps://USER:PASSWORD@HOST:5671 for TLS"
_ADVICE = {
    "tcp ssl nio nio+ssl": f"{_AMQP_ADVICE}. With a Java client, write openwire://, artemis:// or ems://HOST:PORT?classpath=JARS",
    "stomp stomp+ssl mqtt mqtts mqtt+ssl ws wss amqpws amqpwss http https smf smfs tcps rabbitmq rabbitmqs activemq": _AMQP_ADVICE,
    "sb azureservicebus": f"give the whole connection string: {_SERVICE_BUS_FORMAT}",
    "vm memory": "write embedded: for a broker inside this process",
    "wmq mq": "write ibmmq://HOST:1414/QUEUE_MANAGER?channel=CHANNEL&classpath=JARS",
    "artemiss artemis+ssl artemis+tls openwires openwire+ssl openwire+tls ibmmqs ibmmq+ssl ibmmq+tls": (
        "for TLS, keep the scheme artemis://, openwire:// or ibmmq://, and add tls=yes to the URL"
    ),
    "tibjmsnaming": "write ems://HOST:7222?classpath=JARS",
    "redis rediss valkey valkeys postgres postgresql mysql mariadb sqlite": (
        "this URL names a history: pass it as history= or JMSCLIENT_HISTORY"
    ),
}


def advice_for(scheme: str) -> str:
    """Return advice to append to the error for a scheme without a backend, or an empty string if the scheme is unknown."""
    return next((f"; {advice}" for schemes, advice in _ADVICE.items() if scheme in schemes.split()), "")


def as_url(text: str) -> str:
    """Convert an Azure Service Bus connection string to a URL, and return other text unchanged. Raises ConfigurationError."""
    if text.startswith(("'", '"')):
        raise ConfigurationError("the connection URL begins with a quotation mark instead of a scheme; remove the quotes")
    if re.fullmatch(r"(?:localhost|[\w-]+(?:\.[\w-]+)+):\d+", text):
        raise ConfigurationError("the connection URL has no scheme; write amqp://HOST:PORT, or amqps://HOST:PORT for TLS")
    return _service_bus_url(text) if re.match(r"(?i)(?:\w+\s*=[^;]*;\s*)*endpoint\s*=", text) else text


def _service_bus_url(text: str) -> str:
    check_text("the connection string", text)
    pairs = (part.partition("=") for part in text.split(";"))
    fields = {name.strip().lower(): value.strip() for name, _, value in pairs}
    host = re.fullmatch(r"(?i)(?:sb|amqps)://([\w.-]+(?::\d+)?)/?", fields.get("endpoint", ""))
    name = fields.get("sharedaccesskeyname")
    key = fields.get("sharedaccesskey", "")
    if host is None or not name:
        raise ConfigurationError(f"write the Service Bus connection string as {_SERVICE_BUS_FORMAT}; tokens are not supported")
    if "websocket" in fields.get("transporttype", "").lower():
        raise ConfigurationError("WebSockets are not supported; remove TransportType from the connection string to use port 5671")
    rest = f"{quote(name, safe='')}:{quote(key, safe='')}@{host[1]}?provider=service-bus"
    if fields.get("usedevelopmentemulator", "").lower() == "true":
        return f"amqp://{rest}&insecure_plain=yes"  # the emulator has no TLS
    return f"amqps://{rest}"
