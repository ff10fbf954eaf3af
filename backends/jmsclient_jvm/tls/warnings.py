"""Warns of connections that expose a password or do not verify their broker, once per broker and process."""

from __future__ import annotations

import ipaddress
import logging
import re
from collections.abc import Iterable, Mapping

from jmsclient.events import emit

_PLAIN_SCHEMES = r"tcp|nio|amqp|mq|t3|nsp|nhp|http|ws|smf|remote\+http|http-remoting"
_PLAIN_URL = re.compile(
    rf"(?i)(?<![\w+-])(?:{_PLAIN_SCHEMES})://(?=([^/?;)]+))"
)  # a lookahead, so that it finds each URL of a list
_ADDRESS_PARAMETER = re.compile(r"(?i)ur[il]$|addresslist$|^set\.host$|^jndi\.connectionfactory\.")
_HOST = re.compile(r"(?:^|,)(\[[^]]+\]|[\w.-]+)(?::\d+)?(?=,|$)")
_warned: set[tuple[str, str]] = set()


def plain_hosts(parameters: Mapping[str, str]) -> list[str]:
    """Return the hosts that the vendor's URLs in the parameters of a `jvm:` URL reach without TLS, as far as their schemes show."""
    urls = [
        value for name, value in parameters.items() if _ADDRESS_PARAMETER.search(name) and "sslenabled=true" not in value.lower()
    ]
    authorities = (authority for url in urls for authority in _PLAIN_URL.findall(url))
    return [host for authority in authorities for host in _HOST.findall(authority.rpartition("@")[2])]


def warn_of_clear_text(peer: str, hosts: Iterable[str], remedy: str) -> None:
    """Warn that the password is sent without TLS, unless all of `hosts` are this machine."""
    if not all(map(_is_loopback, hosts)):
        text = f"{peer}: the password crosses the network without TLS; {remedy}, or add insecure_plain=yes if you trust the network"
        if is_first_warning("clear_text_password", peer):
            emit("connection", "clear_text_password", text, level=logging.WARNING, peer=peer)


def warn_of_unverified_peer(peer: str) -> None:
    """Warn that IBM's client accepts any certificate of a trusted CA."""
    if is_first_warning("peer_not_verified", peer):
        text = (
            f"{peer}: any certificate from a trusted CA is accepted, whichever server it was issued for; "
            "add verify=yes to check the host name, or peer_name=CN%3DNAME to check the certificate's subject"
        )
        emit("connection", "peer_not_verified", text, level=logging.WARNING, peer=peer)


def is_first_warning(warning: str, peer: str) -> bool:
    """Return True on the first call for this warning and broker, so that reconnects do not repeat it."""
    is_first = (warning, peer) not in _warned
    _warned.add((warning, peer))
    return is_first


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
