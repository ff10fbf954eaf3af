"""Lists the hosts and ports in a broker URL, so that workers can compare their brokers without sharing credentials."""

from __future__ import annotations

import re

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
    """Return each server as `host:port`. Return an empty list if any is unknown, because a part of the list would mislead."""
    lists = [_servers(endpoint) for endpoint in urls.endpoints]
    return sorted({server for servers in lists for server in servers}) if all(lists) else []


def _servers(endpoint: Endpoint) -> list[str]:
    default_port = DEFAULT_PORTS.get(endpoint.scheme)
    if default_port is None or any(name.lower() in _HOST_OVERRIDES for name in endpoint.parameters):
        return []
    authority = endpoint.address.removeprefix("//").partition("/")[0]
    servers = []
    for text in authority.lower().split(","):
        if (match := _SERVER.fullmatch(text)) is None:
            return []
        servers.append(f"{match['host']}:{int(match['port'] or default_port)}")
    return servers
