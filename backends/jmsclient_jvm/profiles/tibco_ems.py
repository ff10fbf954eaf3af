"""The profile for TIBCO Enterprise Message Service."""

from __future__ import annotations

from typing import Any

from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.profiles.base import Profile
from jmsclient_jvm.profiles.urls import servers

_TRANSPORTS = {"ems": ("tcp", 7222), "emss": ("ssl", 7243)}


class TibcoEmsProfile(Profile):
    """The profile for `ems://host:7222,host:7222`, or `emss://` with TLS.

    Prefetch is a queue setting that clients cannot change.
    """

    schemes = tuple(_TRANSPORTS)
    packages = ("com.tibco.tibjms.",)
    short_waits_keep_order = True  # TIBCO documents this, and that `receiveNoWait` does not work with prefetch=none

    def parameters(self, endpoint: Endpoint) -> dict[str, str]:
        protocol, default_port = _TRANSPORTS[endpoint.scheme]
        urls = ",".join(f"{protocol}://{host}:{port}" for host, port in servers(endpoint.scheme, endpoint.address, default_port))
        return {"factory": "com.tibco.tibjms.TibjmsConnectionFactory", "set.serverUrl": urls, **endpoint.parameters}

    def configure(self, factory: Any) -> None:
        factory.setReconnAttemptCount(0)
