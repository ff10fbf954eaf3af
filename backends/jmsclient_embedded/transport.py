"""The entry point for `embedded:` URLs: opens a broker in this process, or attaches to the process that holds its store."""

from __future__ import annotations

import os

from jmsclient.transport.contract import Backend, Endpoint, Transport, TransportListener
from jmsclient_embedded.local.transport import EmbeddedTransport, simulate_connection_loss
from jmsclient_embedded.registry import open_broker, release_broker

__all__ = ["EmbeddedBackend", "EmbeddedTransport", "simulate_connection_loss"]


class EmbeddedBackend(Backend):
    """The backend for `embedded:`, `embedded:NAME` and `embedded:NAME?store=FILE`.

    With `attach=yes`, it connects to the process that holds FILE if another process does.
    """

    schemes = ("embedded",)
    reconnect_by_default = False
    has_server = False

    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        def open_local() -> EmbeddedTransport:
            name = endpoint.address.strip("/")
            broker = open_broker(name, endpoint.parameters, endpoint.clock)
            try:
                return EmbeddedTransport(broker, listener, release_broker, client_id=endpoint.client_id, process=os.getpid())
            except BaseException:
                release_broker(broker, deadline)
                raise

        if "attach" not in endpoint.parameters:
            return open_local()
        from jmsclient_embedded.attach.connector import open_or_attach  # imported late because few programs attach

        return open_or_attach(endpoint, listener, open_local, deadline)
