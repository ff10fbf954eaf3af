"""Wraps a socket in TLS with Python's `ssl`, and explains certificate errors and TLS attempts on a plain port."""

from __future__ import annotations

import logging
import socket
import ssl
from typing import Final

from jmsclient.clock import Clock
from jmsclient.errors import ConfigurationError, ConnectionLostError, RequestTimeoutError
from jmsclient.events import emit
from jmsclient_amqp.connection.settings import Settings

_CERTIFICATE_FIXES: Final = {
    10: "it has expired: the broker's certificate must be renewed",
    9: "it is not valid yet: compare the clocks of both machines",
    62: "it is for another host name: connect with a name that the certificate lists",
    64: "it is for another address: connect with a name or address that the certificate lists",
}
_CLIENT_CERTIFICATE_ALERTS: Final = (
    "TLSV13_ALERT_CERTIFICATE_REQUIRED", "TLSV1_ALERT_UNKNOWN_CA", "SSLV3_ALERT_BAD_CERTIFICATE", "SSLV3_ALERT_CERTIFICATE_UNKNOWN",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED",
)  # fmt: skip
_STRICT_CHECK_CODES: Final = range(80, 95)
"""The OpenSSL `X509_V_ERR_*` codes that only strict verification reports. Python verifies strictly by default since 3.13."""
_STRICT_FIX: Final = "it fails Python's strict checks: reissue it, or its CA certificate, with the missing fields"
_UNKNOWN_AUTHORITY: Final = "it is not signed by a trusted CA: specify the CA certificate with ?ca_file=FILE"

_warned_peers: Final[set[str]] = set()
"""The brokers for which this process has already logged the `verify=no` warning."""


def tls_context(settings: Settings) -> ssl.SSLContext:
    """Return a TLS context that verifies the certificate and host name, unless `verify` is off.

    Raises ConfigurationError if a certificate or key file cannot be used.
    """
    try:
        context = ssl.create_default_context(cafile=settings.ca_file)
        if settings.cert_file is not None:
            context.load_cert_chain(settings.cert_file, settings.key_file, lambda: settings.key_password or "")
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        reason = getattr(error, "reason", None) or getattr(error, "strerror", None) or type(error).__name__
        files = ", ".join(path for path in (settings.ca_file, settings.cert_file, settings.key_file) if path)
        raise ConfigurationError(f"the TLS files ({files}) cannot be used: {reason}") from None
    if not settings.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        _warn_unverified(settings.peer)
    return context


def _warn_unverified(peer: str) -> None:
    """Warn that a broker's certificate is not verified, once per broker and process."""
    if peer not in _warned_peers:
        _warned_peers.add(peer)
        text = (
            f"{peer}: verify=no accepts any certificate, so an attacker on the network can read and change all messages; "
            "specify the broker's CA certificate with ca_file=FILE instead"
        )
        emit("amqp", "not_verified", text, level=logging.WARNING, peer=peer)


def start_tls(plain_socket: socket.socket, settings: Settings, clock: Clock, deadline: float | None) -> socket.socket:
    """Perform the TLS handshake and return the wrapped socket.

    Raises ConfigurationError, ConnectionLostError or RequestTimeoutError with the cause and the fix.
    """
    context = tls_context(settings)
    apply_deadline(plain_socket, settings, clock, deadline)
    try:
        return context.wrap_socket(plain_socket, server_hostname=settings.host)
    except ssl.SSLCertVerificationError as error:
        default_fix = _STRICT_FIX if error.verify_code in _STRICT_CHECK_CODES else _UNKNOWN_AUTHORITY
        fix = _CERTIFICATE_FIXES.get(error.verify_code, default_fix)
        raise ConfigurationError(f"{settings.peer}: its certificate is not accepted ({error.verify_message}); {fix}") from error
    except TimeoutError:
        raise RequestTimeoutError(
            f"{settings.peer} did not answer the TLS handshake; if that port does not use TLS, write the URL as amqp://…"
        ) from None
    except ssl.SSLError as error:
        certificate_error = client_certificate_error(settings, error)
        if certificate_error is not None:
            raise certificate_error from error
        if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
            raise _closed_in_handshake(settings, error) from error
        if error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST", "UNEXPECTED_MESSAGE"):
            raise ConfigurationError(
                f"{settings.peer} does not speak TLS on that port; to connect without TLS, write amqp://…"
            ) from error
        raise ConnectionLostError(f"{settings.peer}: the TLS handshake failed: {error.reason or error}") from error
    except ValueError as error:
        raise ConfigurationError(f"{settings.host!r} cannot be checked against a certificate: {error}") from None
    except OSError as error:
        raise _closed_in_handshake(settings, error) from error


def _closed_in_handshake(settings: Settings, error: OSError) -> ConnectionLostError:
    return ConnectionLostError(
        f"{settings.peer} closed the connection during the TLS handshake ({error.strerror or type(error).__name__}); "
        "if that port does not use TLS, write the URL as amqp://…"
    )


def client_certificate_error(settings: Settings, error: OSError | None) -> ConfigurationError | None:
    """Return an explanation if `error` is a TLS alert about the client certificate, and None otherwise.

    The alert may arrive during the TLS handshake or just after it.
    """
    if not isinstance(error, ssl.SSLError) or error.reason not in _CLIENT_CERTIFICATE_ALERTS:
        return None
    reason = error.reason.partition("ALERT_")[2].lower().replace("_", " ")
    if settings.lacks_certificate:
        return ConfigurationError(f"{settings.peer} requires a client certificate ({reason}): add ?cert_file=FILE&key_file=FILE")
    return ConfigurationError(
        f"{settings.peer} does not accept the client certificate {settings.cert_file} ({reason}); check the broker's trust store"
    )


def apply_deadline(connection: socket.socket, settings: Settings, clock: Clock, deadline: float | None) -> None:
    """Set the socket's timeout to the time left until `deadline`. Raises RequestTimeoutError if the deadline has passed."""
    remaining = clock.remaining(deadline)
    if remaining is not None and remaining <= 0:
        raise RequestTimeoutError(f"{settings.peer} did not finish the handshake in time")
    connection.settimeout(remaining)
