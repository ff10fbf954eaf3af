"""Opens a socket that is ready for AMQP: performs TCP, TLS and SASL on the caller's thread, within the deadline.

Its errors diagnose a peer that speaks HTTP, AMQP 0-9-1 or unexpected TLS, refuses the login, or does not respond.
"""

from __future__ import annotations

import errno
import socket
import threading
from collections.abc import Callable
from typing import Any, Final, NoReturn, TypeVar

from jmsclient.clock import Clock
from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, MessageFormatError, RequestTimeoutError
from jmsclient.transport.openings import ClientIdInUseError
from jmsclient_amqp.connection.sasl import Mechanism, Scram, choose_mechanism
from jmsclient_amqp.connection.settings import PORTS, Settings
from jmsclient_amqp.connection.tls import apply_deadline, client_certificate_error, start_tls
from jmsclient_amqp.connection.tls_detection import TlsMismatchDetector
from jmsclient_amqp.engine.frames import FRAME_HEADER, SASL, SASL_HEADER, frame
from jmsclient_amqp.engine.performatives import (
    Performative,
    SaslChallenge,
    SaslInit,
    SaslMechanisms,
    SaslOutcome,
    SaslResponse,
    decode_performative,
    encode_composite,
)

T = TypeVar("T")
_MAX_SASL_FRAME_SIZE: Final = 1 << 16


def try_addresses(
    settings: Settings, clock: Clock, deadline: float | None, open_amqp: Callable[[socket.socket, bytes, float | None], T]
) -> T:
    """Try the host's addresses in order, until one completes TCP, TLS, SASL and `open_amqp`. Return the latter's result.

    Each address gets an equal share of the remaining time, in case some do not respond. `open_amqp` receives the socket, which it
    must close on failure, any bytes that were received after the SASL outcome, and the address's deadline.

    Raises ConnectionLostError, RequestTimeoutError or ConfigurationError with the cause and the fix. A broker's refusal, such as
    that of a password, is raised at once, because repeating the login could lock the account.
    """
    addresses = _resolve_with_deadline(settings, clock, deadline)
    failure: OSError = TimeoutError()
    handshake_failure: JmsClientError | None = None
    for untried_count in range(len(addresses), 0, -1):
        remaining = clock.remaining(deadline)
        if remaining is not None and remaining <= 0:
            break
        share = None if remaining is None else remaining / untried_count
        address_deadline = clock.deadline(share)
        speaks_amqp = threading.Event()
        try:
            connection = _connect_address(addresses[-untried_count], share)
        except OSError as error:
            failure = error
            continue
        try:
            return open_amqp(*_log_in(connection, settings, clock, address_deadline, speaks_amqp), address_deadline)
        except (ConnectionLostError, RequestTimeoutError, ConfigurationError) as error:
            if speaks_amqp.is_set() and isinstance(error, ConfigurationError | ClientIdInUseError):
                raise
            handshake_failure = handshake_failure or error
    if handshake_failure is not None:
        raise handshake_failure
    if isinstance(failure, TimeoutError):
        raise RequestTimeoutError(f"{settings.peer} is not responding; check the host and any firewall") from None
    raise ConnectionLostError(f"{settings.peer}: {_explain_connect_error(failure, settings)}") from failure


def _log_in(
    connection: socket.socket, settings: Settings, clock: Clock, deadline: float | None, speaks_amqp: threading.Event
) -> tuple[socket.socket, bytes]:
    """Perform TLS and SASL, and set `speaks_amqp` at the peer's protocol header. On failure, close the socket."""

    def on_header() -> None:
        detector.mark_responsive()
        speaks_amqp.set()

    try:
        with TlsMismatchDetector(connection, settings) as detector:
            if settings.tls:
                connection = start_tls(connection, settings, clock, deadline)
                detector.mark_responsive()
            return connection, _SaslHandshake(connection, settings, clock, deadline, on_header).run()
    except BaseException:
        connection.close()
        raise


def _connect_address(address_info: Any, timeout: float | None) -> socket.socket:
    """Connect to one address from `getaddrinfo`. Raises OSError."""
    family, kind, protocol, _, address = address_info
    connection = socket.socket(family, kind, protocol)
    try:
        connection.settimeout(timeout)
        connection.connect(address)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except BaseException:
        connection.close()
        raise
    return connection


def _resolve_with_deadline(settings: Settings, clock: Clock, deadline: float | None) -> list[Any]:
    """Resolve the host on a daemon thread, which is abandoned at the deadline.

    `getaddrinfo` has no timeout and may take minutes.
    """
    lookup: SignalSafeFuture[list[Any]] = SignalSafeFuture(clock)
    call_on_daemon(f"jmsclient-amqp-resolve-{settings.host}", lambda: _resolve(settings), lookup.set_result, lookup.fail)
    if not lookup.wait_until(deadline):
        raise RequestTimeoutError(
            f"{settings.peer}: the DNS lookup of host {settings.host!r} timed out; "
            "check the host name and this machine's DNS service"
        )
    return lookup.wait(None)


def _resolve(settings: Settings) -> list[Any]:
    try:
        return socket.getaddrinfo(settings.host, settings.port, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise ConnectionLostError(
            f"the host {settings.host!r} cannot be resolved ({error.strerror}); check its spelling and this machine's DNS settings"
        ) from error
    except UnicodeError:
        raise ConfigurationError(
            f"{settings.host!r} is not a valid host name: each part between dots must have 1 to 63 characters"
        ) from None


def _explain_connect_error(error: OSError, settings: Settings) -> str:
    if error.errno == errno.ECONNREFUSED:
        with_tls = "with TLS " if settings.tls else ""
        return (
            "nothing listens on that port; check the host and port, and that the broker is running. "
            f"AMQP {with_tls}is usually on port {PORTS['amqps' if settings.tls else 'amqp']}"
        )
    reason = error.strerror or str(error)
    if error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
        return f"{reason}; check the host and the network route to it"
    return reason


# -- SASL ---------------------------------------------------------------------------------------------------------------


class _SaslHandshake:
    """Performs the SASL exchange of one connection on a blocking socket."""

    def __init__(
        self, connection: socket.socket, settings: Settings, clock: Clock, deadline: float | None, on_header: Callable[[], None]
    ) -> None:
        self._connection = connection
        self._settings = settings
        self._on_header = on_header
        self._apply_deadline: Callable[[], None] = lambda: apply_deadline(connection, settings, clock, deadline)
        self._buffer = bytearray()

    def run(self) -> bytes:
        """Authenticate, and return any bytes that were received after the SASL outcome."""
        self._send(SASL_HEADER)
        self._expect_header()
        self._on_header()
        mechanism: Mechanism | None = None
        while True:
            performative = self._read_frame()
            if isinstance(performative, SaslMechanisms) and mechanism is None:
                mechanism = choose_mechanism(self._settings, tuple(str(offered) for offered in performative.mechanisms))
                host = self._settings.vhost or self._settings.host
                name = host if host.isascii() else host.encode("idna").decode()
                self._send_frame(SaslInit(mechanism.name, mechanism.initial_response(), name[:255]))
            elif isinstance(performative, SaslChallenge) and mechanism is not None:
                self._send_frame(SaslResponse(mechanism.respond(performative.challenge)))
            elif isinstance(performative, SaslOutcome) and mechanism is not None:
                self._check_outcome(mechanism, performative.code, performative.additional_data or b"")
                return bytes(self._buffer)
            else:
                raise self._wrong_protocol_error()

    def _send_frame(self, performative: Performative) -> None:
        self._send(frame(0, encode_composite(performative), SASL))

    def _check_outcome(self, mechanism: Mechanism, code: int, additional_data: bytes) -> None:
        settings = self._settings
        if code == 0:
            if isinstance(mechanism, Scram):
                mechanism.verify_outcome(additional_data)
            mechanism.check_server_verified()
        elif code == 1:
            client = f"user {settings.username!r}" if mechanism.name not in ("ANONYMOUS", "EXTERNAL") else "this client"
            raise ConfigurationError(
                f"{settings.peer} refused to authenticate {client} (SASL {mechanism.name}): check user name and password"
                if mechanism.name not in ("ANONYMOUS", "EXTERNAL")
                else f"{settings.peer} refused to authenticate {client} with SASL {mechanism.name}: give a user name and a password"
            )
        else:
            raise ConnectionLostError(
                f"{settings.peer} cannot authenticate clients at the moment (SASL outcome {code!r}); try again later"
            )

    def _expect_header(self) -> None:
        data = self._peek(8)
        if data == SASL_HEADER:
            del self._buffer[:8]
            return
        peer = self._settings.peer
        if data[:4] == b"AMQP":
            if data[4] in (0, 1) and data[5:8] in (b"\x00\x09\x01", b"\x01\x00\x0a", b"\x01\x08\x00", b"\x09\x01\x00"):
                raise ConfigurationError(
                    f"{peer} speaks AMQP 0-9-1 or 0-10, not AMQP 1.0; in RabbitMQ before 4.0, enable the plugin rabbitmq_amqp1_0"
                )
            if data[4] == 2:
                raise ConfigurationError(f"{peer} requires TLS; write the URL as amqps://…")
            if data[4] == 0:
                raise ConfigurationError(
                    f"{peer} does not offer SASL on that port, and this client requires it; enable SASL ANONYMOUS on the broker"
                )
        raise self._wrong_protocol_error()

    def _wrong_protocol_error(self) -> JmsClientError:
        """Return an error that names the protocol that the peer appears to speak instead of AMQP 1.0."""
        peer = self._settings.peer
        data = bytes(self._buffer[:64])
        if data[:5] == b"HTTP/" or data.lower().startswith((b"<!doctype", b"<html")):
            return ConfigurationError(
                f"{peer} speaks HTTP on that port: it is a web server or a broker's console; use the broker's AMQP port"
            )
        if data[:2] in (b"\x15\x03", b"\x16\x03"):
            return ConfigurationError(f"{peer} speaks TLS on that port; write the URL as amqps://…")
        return ConfigurationError(f"{peer} does not speak AMQP 1.0 on that port; it sent {data[:24]!r}")

    def _read_frame(self) -> Performative:
        size, offset, kind, _ = FRAME_HEADER.unpack(self._peek(8))
        if kind != SASL or offset < 2 or not offset * 4 <= size <= _MAX_SASL_FRAME_SIZE:
            raise self._wrong_protocol_error()
        try:
            performative, _ = decode_performative(memoryview(self._peek(size))[offset * 4 :])
        except MessageFormatError:
            raise self._wrong_protocol_error() from None
        del self._buffer[:size]
        return performative

    def _peek(self, count: int) -> bytes:
        """Wait for the next `count` bytes and return them without removing them from the buffer."""
        while len(self._buffer) < count:
            self._apply_deadline()
            try:
                received = self._connection.recv(4096)
            except TimeoutError:
                self._raise_timeout()
            except OSError as error:
                self._raise_closed(error)
            if not received:
                if self._buffer and not self._buffer.startswith(SASL_HEADER[: len(self._buffer)]):
                    raise self._wrong_protocol_error()
                self._raise_closed(None)
            self._buffer += received
            if len(self._buffer) < count and not b"AMQP".startswith(self._buffer[:4]) and self._buffer[:1] != b"\x00":
                raise self._wrong_protocol_error()  # the first bytes already rule out AMQP, so do not wait for more
        return bytes(self._buffer[:count])

    def _send(self, data: bytes) -> None:
        self._apply_deadline()
        try:
            self._connection.sendall(data)
        except TimeoutError:
            self._raise_timeout()
        except OSError as error:
            self._raise_closed(error)

    def _raise_timeout(self) -> NoReturn:
        other_scheme = "amqp" if self._settings.tls else "amqps"
        raise RequestTimeoutError(
            f"{self._settings.peer} accepted the connection but is not responding; "
            f"check that this is an AMQP 1.0 port, and whether it needs {other_scheme}://"
        )

    def _raise_closed(self, error: OSError | None) -> NoReturn:
        certificate_error = client_certificate_error(self._settings, error)
        if certificate_error is not None:
            raise certificate_error from error
        reason = f" ({error.strerror or type(error).__name__})" if error is not None else ""
        other_scheme = "amqp" if self._settings.tls else "amqps"
        certificate_hint = (
            "; the broker may also require a client certificate (cert_file)" if self._settings.lacks_certificate else ""
        )
        raise ConnectionLostError(
            f"{self._settings.peer} closed the connection during authentication{reason}; "
            f"check that this is an AMQP 1.0 port, and whether it needs {other_scheme}://{certificate_hint}"
        )
