"""Names the cause of a failed TLS handshake."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

import jpype

from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError
from jmsclient_jvm.errors import causes, without_secrets
from jmsclient_jvm.tls.peer_name import WRONG_SUBJECT
from jmsclient_jvm.tls.settings import TlsSettings

HANDSHAKE_MILLISECONDS = 3000
ALERT_MILLISECONDS = 300
"""How long to wait for the broker to refuse the client's certificate. With TLS 1.3, that happens after the handshake."""
_WRONG_HOST = re.compile(r"No subject alternative|No name matching")
_CLIENT_CERTIFICATE_ALERT = re.compile(r"Received fatal alert: (bad_certificate|certificate_\w+|unknown_ca)")
_NOT_TLS = re.compile(r"Unsupported or unrecognized SSL message|not an SSL/TLS record")
_NO_TLS_ADVICE = "if that port does not use TLS, remove tls=yes"


def tls_problem(exception: Any, settings: TlsSettings | None) -> str | None:
    """Return the cause and the remedy if a Java exception shows a TLS problem that a retry cannot solve, or else None."""
    chain = causes(exception)
    text = " ".join(str(cause.getMessage()) for cause in chain)

    def has(name: str) -> bool:
        return any(isinstance(cause, jpype.JClass(f"java.security.cert.{name}")) for cause in chain)

    if has("CertificateExpiredException"):
        return "the broker's certificate has expired; it must be renewed"
    if has("CertificateNotYetValidException"):
        return "the broker's certificate is not valid yet; compare the clocks of both machines"
    if "No appropriate protocol" in text:
        return "Java has disabled this cipher or protocol; choose another (SSLCIPH on IBM MQ), or edit jdk.tls.disabledAlgorithms"
    if _WRONG_HOST.search(text):
        return "the broker's certificate is for another host name; connect with a name or address that the certificate lists"
    if WRONG_SUBJECT in text:
        return "the broker's certificate has another subject; set peer_name to the subject of the queue manager's certificate"
    if has("CertificateException"):
        return "the broker's certificate is not signed by a trusted CA; give the CA with ca_file=FILE or javax.net.ssl.trustStore"
    if alert := _CLIENT_CERTIFICATE_ALERT.search(text):
        if settings is None or settings.cert_file is None:
            return f"the broker requires a client certificate ({alert[1]}); add cert_file=FILE&key_file=FILE"
        return f"the broker does not accept the client certificate {settings.cert_file} ({alert[1]}); check its dates and its CA"
    return "that port does not use TLS; remove tls=yes, or correct the port" if _NOT_TLS.search(text) else None


def tls_error(exception: Any, settings: TlsSettings, peer: str) -> JmsClientError | None:
    """Return the error for a TLS problem that a Java exception shows, or None."""
    problem = tls_problem(exception, settings)
    return None if problem is None else ConfigurationError(f"{peer}: {problem} ({_root_cause(exception)})")


def handshake_error(sockets: Any, host: str, port: int, settings: TlsSettings, peer: str) -> JmsClientError | None:
    """Repeat the handshake of a client that does not report why it could not connect. Return None if TLS is not the cause."""
    plain = jpype.JClass("java.net.Socket")()
    try:
        try:
            plain.connect(jpype.JClass("java.net.InetSocketAddress")(host, port), HANDSHAKE_MILLISECONDS)
        except jpype.JException:
            return None
        try:
            plain.setSoTimeout(HANDSHAKE_MILLISECONDS)
            socket = sockets.createSocket(plain, host, port, True)
            socket.startHandshake()
        except jpype.JException as exception:
            text = f"{peer}: the TLS handshake failed ({_root_cause(exception)}); {_advice(exception, settings)}"
            return tls_error(exception, settings, peer) or ConnectionLostError(text)
        return _late_alert(socket, settings, peer)
    finally:
        with suppress(jpype.JException):
            plain.close()


def _late_alert(socket: Any, settings: TlsSettings, peer: str) -> JmsClientError | None:
    try:
        socket.setSoTimeout(ALERT_MILLISECONDS)
        socket.getInputStream().read()
    except jpype.JException as exception:
        return tls_error(exception, settings, peer)
    return None


def _advice(exception: Any, settings: TlsSettings) -> str:
    if isinstance(exception, jpype.JClass("java.net.SocketTimeoutException")):
        return _NO_TLS_ADVICE
    certificate = "may require a client certificate" if settings.cert_file is None else "may have refused the client certificate"
    return f"the broker {certificate}; {_NO_TLS_ADVICE}"


def _root_cause(exception: Any) -> str:
    root = causes(exception)[-1]
    return without_secrets(str(root.getMessage() or root.toString()), ()).rstrip(".")
