"""The profile for webMethods Universal Messaging."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import jpype

from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.errors import PublishingPausedError, causes
from jmsclient_jvm.profiles.base import Profile
from jmsclient_jvm.profiles.urls import jndi_parameters, servers

DEFAULT_PORT = 9000
_NO_RECONNECT = {"nirvana.MaxReconnectAttempts": "0", "nirvana.conxExceptionOnRetryFailure": "true"}


class UniversalMessagingProfile(Profile):
    """The profile for `nsp://host:9000,host:9000?factory=NAME`, and for `nsps://` (TLS), `nhp://` (HTTP) and `nhps://` (HTTPS)."""

    schemes = ("nsp", "nsps", "nhp", "nhps")
    packages = ("com.pcbsys.nirvana.",)
    reports_pauses = True

    def parameters(self, endpoint: Endpoint) -> dict[str, str]:
        scheme = endpoint.scheme
        realms = ",".join(f"{scheme}://{host}:{port}" for host, port in servers(scheme, endpoint.address, DEFAULT_PORT))
        if "factory" not in endpoint.parameters:
            raise ConfigurationError(f"an {scheme}: URL needs the JNDI name of a connection factory; add factory=NAME")
        return jndi_parameters(endpoint, "com.pcbsys.nirvana.nSpace.NirvanaContextFactory", realms)

    def capabilities(self, detected: Capabilities) -> Capabilities:
        return replace(detected, reply_rule="webmethods")

    def is_send_refusal(self, exception: Any) -> bool:
        return any(type(cause).__name__.endswith("nPublishPausedException") for cause in causes(exception))

    def error(self, exception: Any, text: str) -> JmsClientError | None:
        return PublishingPausedError(f"{text}; retry after publishing is resumed") if self.is_send_refusal(exception) else None

    def configure(self, factory: Any) -> None:
        for name, value in _NO_RECONNECT.items():
            jpype.java.lang.System.getProperties().putIfAbsent(name, value)
