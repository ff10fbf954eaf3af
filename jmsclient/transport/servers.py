"""Lists the addresses in a broker URL, so that workers can compare their brokers without sharing credentials."""

from __future__ import annotations

import os
import re
from urllib.parse import quote, unquote

from jmsclient.transport.contract import Endpoint
from jmsclient.transport.failover import FailoverUrls

DEFAULT_PORTS = {
    "amqp": 5672,
    "amqps": 5671,
    "artemis": 61616,
    "openwire": 61616,
    "ibmmq": 1414,
    "t3": 7001,
    "t3s": 7002,
    "nsp": 9000,
    "nsps": 9000,
    "nhp": 9000,
    "nhps": 9000,
    "ems": 7222,
    "emss": 7243,
}
"""The schemes whose URLs name their servers."""
_HOST_OVERRIDES = ("set.brokerurl", "set.connectionnamelist", "set.serverurl", "jndi.java.naming.provider.url")
"""The parameters with which a Java client ignores the URL's hosts."""
_SERVER = re.compile(r"(?P<host>[\w.-]+|\[[0-9a-f:.]+\])(?::(?P<port>[0-9]{0,5}))?")


def broker_servers(urls: FailoverUrls) -> list[str]:
    """Return each server as `host:port`, followed by any virtual host. An embedded broker's address is its store or its name.

    Return an empty list if any address is unknown, because a part of the list would mislead.
    """
    lists = [_servers(endpoint) for endpoint in urls.endpoints]
    return sorted({server for servers in lists for server in servers}) if all(lists) else []


def _servers(endpoint: Endpoint) -> list[str]:
    if endpoint.scheme == "embedded":
        store = endpoint.parameters.get("store")
        name = os.path.realpath(store) if store else endpoint.address.strip("/")
        return [f"embedded:{quote(name, errors='surrogatepass')}"] if name else []
    default_port = DEFAULT_PORTS.get(endpoint.scheme)
    if default_port is None or any(name.lower() in _HOST_OVERRIDES for name in endpoint.parameters):
        return []
    authority = endpoint.address.removeprefix("//").partition("/")[0]
    servers = []
    for text in authority.lower().split(","):
        if (match := _SERVER.fullmatch(text)) is None:
            return []
        servers.append(f"{match['host']}:{int(match['port'] or default_port)}{_virtual_host(endpoint)}")
    return servers


def _virtual_host(endpoint: Endpoint) -> str:
    """Return `/NAME` for an AMQP virtual host other than the default, and otherwise an empty string."""
    if endpoint.scheme not in ("amqp", "amqps"):
        return ""
    name = unquote(endpoint.address.removeprefix("//").partition("/")[2]) or endpoint.parameters.get("vhost", "")
    name = name.removeprefix("vhost:")
    return "" if name in ("", "/") else f"/{quote(name, errors='surrogatepass')}"
