"""Detects whether an unresponsive port expects TLS when the URL does not, or the reverse.

Some brokers take 10 to 30 seconds to drop a client that uses the wrong protocol. After one second without a response, a thread
tries the other mode on a second connection. If that works, the first connection fails at once with an error that explains what to
change.
"""

from __future__ import annotations

import socket
import ssl
import threading
from types import TracebackType
from typing import Any, Final

from jmsclient.errors import ConfigurationError
from jmsclient_amqp.connection.settings import Settings
from jmsclient_amqp.engine.frames import SASL_HEADER

DETECTION_DELAY: Final = 1.0
"""The seconds without a response after which a second connection tries the opposite TLS setting."""
_DETECTION_TIMEOUT: Final = 0.8
"""The socket timeout of the second connection, in seconds."""


class TlsMismatchDetector:
    """A context manager that aborts the handshake on `connection` if the port needs the opposite TLS setting."""

    def __init__(self, connection: socket.socket, settings: Settings) -> None:
        self._connection = connection.dup()  # the TLS handshake may detach and close the original socket
        self._settings = settings
        self._responsive = threading.Event()
        self._mismatch = False

    def mark_responsive(self) -> None:
        """Cancel the detection, because the peer has responded in the expected protocol."""
        self._responsive.set()

    def __enter__(self) -> TlsMismatchDetector:
        threading.Thread(target=self._detect, name=f"jmsclient-amqp-second-look-{self._settings.host}", daemon=True).start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.mark_responsive()
        if self._mismatch and error is not None:
            peer = self._settings.peer
            if self._settings.tls:
                raise ConfigurationError(
                    f"{peer} does not speak TLS on that port; to connect without TLS, write amqp://…"
                ) from None
            raise ConfigurationError(f"{peer} speaks TLS on that port; write the URL as amqps://…") from None

    def _detect(self) -> None:
        try:
            if not self._responsive.wait(DETECTION_DELAY):
                speaks_other_protocol = _speaks_amqp if self._settings.tls else _speaks_tls
                if speaks_other_protocol(self._connection.getpeername()) and not self._responsive.is_set():
                    self._mismatch = True
                    self._connection.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # The detection was inconclusive, so let the handshake continue.
        finally:
            self._connection.close()


def _speaks_amqp(address: Any) -> bool:
    with socket.create_connection(address[:2], timeout=_DETECTION_TIMEOUT) as connection:
        connection.sendall(SASL_HEADER)
        return connection.recv(8).startswith(b"AMQP")


def _speaks_tls(address: Any) -> bool:
    """Return whether the port speaks TLS. A TLS alert counts as yes, even though it rejects this client."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with socket.create_connection(address[:2], timeout=_DETECTION_TIMEOUT) as connection:
        try:
            context.wrap_socket(connection).close()
        except ssl.SSLError as error:
            return "ALERT" in (error.reason or "")
    return True
