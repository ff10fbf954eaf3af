"""A loopback TCP proxy that can drop connections without notifying either side, as a firewall does."""

import contextlib
import socket
import struct
import threading
from urllib.parse import urlsplit


class Firewall:
    """A context manager that proxies the server of the given URL. Clients connect to the `url` attribute."""

    def __init__(self, url):
        parts = urlsplit(url)
        self._server = (parts.hostname, parts.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.url = url.replace(f"{parts.hostname}:{parts.port}", f"127.0.0.1:{self.port}", 1)
        self.blocking = False
        """Whether new connections are accepted and then dropped silently."""
        self.drop_at = None
        """A byte sequence. The next connection that transmits it is dropped silently."""
        self._dropped = {}  # maps each pair of sockets to an event that is set when the pair is dropped

    def __enter__(self):
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()
        return self

    def __exit__(self, *_):
        _close(self._listener)
        self._acceptor.join(30)
        for pair in self._dropped:
            _close(*pair)

    def drop_connections(self):
        """Drop every open connection silently."""
        for dropped in list(self._dropped.values()):
            dropped.set()

    def reset_connections(self):
        """Send each client a TCP reset, and close its connection to the server."""
        for (client, server), dropped in list(self._dropped.items()):
            dropped.set()
            with contextlib.suppress(OSError):
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.shutdown(socket.SHUT_RD)  # ends the forwarding thread's `recv` without telling the client
            client.close()
            _close(server)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                pair = (self._listener.accept()[0], socket.create_connection(self._server))
                dropped = self._dropped[pair] = threading.Event()
                if self.blocking:
                    dropped.set()
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._forward, args=(*ends, dropped), daemon=True).start()

    def _forward(self, source, target, dropped):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if (pattern := self.drop_at) and pattern in data:
                    self.drop_at = None
                    dropped.set()
                if not dropped.is_set():
                    target.sendall(data)
        if not dropped.is_set():
            _close(source, target)


def _close(*sockets):
    for sock in sockets:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
        sock.close()
