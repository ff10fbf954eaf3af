"""A scripted broker that closes the connection on which a large message is sent."""

from dataclasses import replace

from jmsclient import ConnectionLostError, SendError
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.links import ScriptedSender

LARGE = 50_000
TOO_LARGE = 200_000


class LimitedBackend(ScriptedBackend):
    """Connect to `shared_url` with a client id, because a connection without one counts as a message's own.

    Bodies are a name, padded with spaces. If `is_written` is false, the error says that nothing was sent, as Artemis's client does.
    """

    def __init__(self, monkeypatch):
        super().__init__(replace(DEFAULT_CAPABILITIES, reject="requeue"))
        self.limit = 100_000
        self.is_written = True
        self.default_queue = None
        self.before_own_connect = self.before_own_send = self.before_own_attach = lambda: None
        self.attempts = []
        """The kind of connection and the names of each send."""
        self.losses = []
        self.own_connections = []
        send = ScriptedSender.send
        monkeypatch.setattr(
            ScriptedSender, "send", lambda sender, *arguments, **limits: self._send(send, sender, *arguments, **limits)
        )

    @property
    def shared_url(self):
        return f"failover:({self.url})?initial_reconnect_delay=0.001&max_reconnect_delay=0.001"

    def names(self, queue):
        return [content.body().strip() for content in self.waiting(queue)]

    def connect(self, endpoint, listener, *, deadline):
        if endpoint.client_id is None:
            self.before_own_connect()
        transport = super().connect(endpoint, listener, deadline=deadline)
        transport.error_destination = self.default_queue
        if endpoint.client_id is None:
            self.own_connections.append(transport)
            self.before_own_attach()
        return transport

    def _send(self, send, sender, messages, **limits):
        transport = sender._transport
        transport.check_alive()
        kind = "own" if transport in self.own_connections else "shared"
        self.attempts.append((kind, " ".join(message.body().strip() for message in messages)))
        if kind == "own":
            self.before_own_send()
        if all(message.size <= self.limit for message in messages):
            return send(sender, messages, **limits)
        self.losses.append(kind)
        transport.lose_connection(loss := ConnectionLostError("closed by the broker"))
        transport._thread.join()  # the loss is reported before a test's clock moves on
        if not self.is_written:
            raise loss
        raise SendError("unconfirmed", in_doubt=[message.message_id for message in messages]) from loss
