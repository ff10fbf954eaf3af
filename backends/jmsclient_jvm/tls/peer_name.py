"""Checks a certificate's subject against `peer_name`, which IBM's client ignores if it uses a channel definition table."""

from __future__ import annotations

import re
from typing import Any, Final

import jpype

from jmsclient.errors import ConfigurationError

WRONG_SUBJECT: Final = "does not match peer_name"
"""The text by which `tls_problem` recognises a refusal."""


def requiring_subject(trust_manager: Any, peer_name: str) -> Any:
    """Return an X509TrustManager that also requires each attribute of `peer_name`. Raises ConfigurationError."""
    try:
        required = _attributes(jpype.JClass("javax.security.auth.x500.X500Principal")(peer_name))
    except jpype.JException:
        required = []
    if not required:
        raise ConfigurationError("write peer_name as a distinguished name, such as CN%3DQM1")

    def check_server(chain: Any, key_exchange: Any) -> None:
        trust_manager.checkServerTrusted(chain, key_exchange)
        subject = chain[0].getSubjectX500Principal()
        present = _attributes(subject)
        if not all(any(_matches(pattern, attribute) for attribute in present) for pattern in required):
            raise jpype.JClass("java.security.cert.CertificateException")(f"{subject} {WRONG_SUBJECT}")

    methods = {
        "checkServerTrusted": check_server,
        "checkClientTrusted": trust_manager.checkClientTrusted,
        "getAcceptedIssuers": trust_manager.getAcceptedIssuers,
    }
    return jpype.JProxy("javax.net.ssl.X509TrustManager", dict=methods)


def _attributes(principal: Any) -> list[str]:
    """Return the parts of a distinguished name, such as `CN=QM1`, with Java's names for their types."""
    return [str(part) for part in jpype.JClass("javax.naming.ldap.LdapName")(principal.getName()).getRdns()]


def _matches(pattern: str, attribute: str) -> bool:
    """Compare like IBM MQ, which ignores case and takes `*` for any text."""
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), attribute, re.IGNORECASE) is not None
