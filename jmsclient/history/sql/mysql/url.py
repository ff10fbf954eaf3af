"""Opens PyMySQL connections for a `mysql://` URL. Errors never quote the URL, which may contain a password."""

from __future__ import annotations

import os
import re
import socket
import ssl
from contextlib import ExitStack
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from jmsclient.urls.parameters import parse_boolean, parse_integer
from jmsclient.urls.redaction import HOST_NAME, has_misplaced_parameter

CONNECT_TIMEOUT = 2
_FORM = "the URL is invalid; expected mysql://[USER:PASSWORD@]HOST[:PORT]/DATABASE, user and password percent-encoded"
_TEXTS = ("user", "password", "unix_socket", "charset", "init_command", "ssl_ca", "ssl_cert", "ssl_key", "ssl_key_password")
_FLAGS = ("ssl_verify_cert", "ssl_verify_identity", "ssl_disabled")
_TLS_OPTIONS = ("ssl_ca", "ssl_cert", "ssl_key", "ssl_verify_cert")
_GREETING = re.compile(rb".{4}\x0a[^\0]*\0.{13}(?P<capabilities>..)", re.DOTALL)


def parse(url: str) -> dict[str, Any]:
    """Return the connection's settings. Raises ValueError with a text for the user if the URL is invalid."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or "localhost"
        port = parts.port or 3306
        options = parse_qsl(parts.query, keep_blank_values=True)
    except ValueError:
        raise ValueError(_FORM) from None
    user = unquote(parts.username or "")
    database = unquote(parts.path[1:])
    # Refuse a URL in which part of a password may have been parsed as a setting that appears in connection errors.
    is_ambiguous = parts.fragment or any(map(has_misplaced_parameter, (user, database))) or not HOST_NAME.fullmatch(host)
    if is_ambiguous or not re.fullmatch(r"/[^/@]+", parts.path):
        raise ValueError(_FORM)
    settings: dict[str, Any] = {"host": host, "port": port, "user": user or None, "password": unquote(parts.password or "")}
    settings |= {"database": database, "charset": "utf8mb4", "connect_timeout": CONNECT_TIMEOUT}
    settings |= {name: _convert(name, text) for name, text in options}
    _complete_tls_settings(settings)
    return settings | {"password": settings["password"].encode()}  # PyMySQL would encode it as Latin-1


def _complete_tls_settings(settings: dict[str, Any]) -> None:
    """Make `ssl_ca` turn verification on by default. Raises ValueError for conflicting options or an unreadable file."""
    if settings.get("ssl_verify_identity") and not settings.get("ssl_ca"):  # PyMySQL would ignore the option
        raise ValueError("the option ssl_verify_identity needs ssl_ca, the file of the certificate authority")
    if settings.get("ssl_ca"):  # PyMySQL would accept any certificate
        if settings.get("ssl_disabled"):
            raise ValueError("the option ssl_ca requires TLS, which ssl_disabled turns off; remove one of them")
        settings.setdefault("ssl_verify_cert", True)
        settings.setdefault("ssl_verify_identity", settings["ssl_verify_cert"])
    for option in ("ssl_ca", "ssl_cert", "ssl_key"):  # PyMySQL would report a missing file like a server that is down
        if settings.get(option) and not settings.get("ssl_disabled") and not os.access(settings[option], os.R_OK):
            raise ValueError(f"the file of the option {option} does not exist or cannot be read")


def connect(settings: dict[str, Any]) -> Any:
    """Open a connection with the settings that `parse` has returned. It uses TLS if the server offers it."""
    import pymysql

    if settings.get("unix_socket"):
        return pymysql.connect(**settings)
    with ExitStack() as on_failure:
        try:
            server = socket.create_connection((settings["host"], settings["port"]), settings["connect_timeout"])
            on_failure.callback(server.close)
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            greeting = _GREETING.match(server.recv(1024, socket.MSG_PEEK))  # PyMySQL's timeout does not cover this wait
        except OSError as error:
            raise pymysql.OperationalError(2003, f"Can't connect to MySQL server on {settings['host']!r} ({error})") from error
        server.settimeout(None)
        offers_tls = greeting and int.from_bytes(greeting["capabilities"], "little") & pymysql.constants.CLIENT.SSL
        if any(map(settings.get, _TLS_OPTIONS)):
            if not (offers_tls or settings.get("ssl_disabled")) and pymysql.VERSION < (1, 2):  # it would log in without TLS
                raise pymysql.OperationalError(2026, "SSL is required but the server doesn't support it")
        elif greeting:  # PyMySQL's own context would load the system's certificates, which takes a tenth of a second
            settings = settings | ({"ssl": _unverified_context()} if offers_tls else {"ssl_disabled": True})
        connection = pymysql.connect(**settings, defer_connect=True)
        connection.connect(server)
        on_failure.pop_all()
    return connection


def _unverified_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _convert(name: str, text: str) -> Any:
    if name in _FLAGS:
        if (flag := parse_boolean(text)) is None:
            raise ValueError(f"the option {name} must be yes or no")
        return flag
    if name == "connect_timeout":
        if not 0 < (seconds := parse_integer(text) or 0) <= 86400:
            raise ValueError("the option connect_timeout must be a whole number of seconds from 1 to 86400")
        return seconds
    if name not in _TEXTS:
        raise ValueError(f"the URL has an unknown option; expected {', '.join((*_TEXTS, *_FLAGS))} or connect_timeout")
    if not name.endswith("password") and name != "init_command" and has_misplaced_parameter(text):
        raise ValueError(_FORM)
    return text
