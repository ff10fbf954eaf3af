"""Opens PyMySQL connections for a `mysql://` URL. Errors never quote the URL, which may contain a password."""

from __future__ import annotations

import re
from functools import cache
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from jmsclient.transport.redaction import HOST_NAME, has_misplaced_parameter
from jmsclient.url_parameters import parse_boolean, parse_integer

CONNECT_TIMEOUT = 2
_FORM = "the URL is invalid; expected mysql://[USER:PASSWORD@]HOST[:PORT]/DATABASE, user and password percent-encoded"
_TEXTS = ("user", "password", "unix_socket", "charset", "init_command", "ssl_ca", "ssl_cert", "ssl_key", "ssl_key_password")
_FLAGS = ("ssl_verify_cert", "ssl_verify_identity", "ssl_disabled")


def parse(url: str) -> dict[str, Any]:
    """Return the connection's settings. Raises ValueError with a text for the user if the URL is invalid."""
    try:
        parts = urlsplit(url)
        host, port, options = parts.hostname or "localhost", parts.port or 3306, parse_qsl(parts.query, keep_blank_values=True)
    except ValueError:
        raise ValueError(_FORM) from None
    user, database = unquote(parts.username or ""), unquote(parts.path[1:])
    # Refuse a URL in which part of a password may have been parsed as a setting that appears in connection errors.
    is_ambiguous = parts.fragment or any(map(has_misplaced_parameter, (user, database))) or not HOST_NAME.fullmatch(host)
    if is_ambiguous or not re.fullmatch(r"/[^/@]+", parts.path):
        raise ValueError(_FORM)
    settings: dict[str, Any] = {"host": host, "port": port, "user": user or None, "password": unquote(parts.password or "")}
    settings |= {"database": database, "charset": "utf8mb4", "connect_timeout": CONNECT_TIMEOUT}
    settings |= {name: _convert(name, text) for name, text in options}
    if settings.get("ssl_verify_identity") and not settings.get("ssl_ca"):  # PyMySQL would ignore the option
        raise ValueError("the option ssl_verify_identity needs ssl_ca, the file of the certificate authority")
    if settings.get("ssl_ca"):  # PyMySQL would accept any certificate
        settings.setdefault("ssl_verify_cert", True)
        settings.setdefault("ssl_verify_identity", settings["ssl_verify_cert"])
    return settings | {"password": settings["password"].encode()}  # PyMySQL would encode it as Latin-1


def connect(settings: dict[str, Any]) -> Any:
    """Open a connection with the settings that `parse` has returned."""
    # PyMySQL's connect timeout does not cover the login. A handler's statements must not have a timeout.
    connection = _connection_class()(**settings, read_timeout=settings["connect_timeout"])
    connection._read_timeout = None
    return connection


@cache
def _connection_class() -> Any:
    import pymysql

    driver_class: Any = pymysql.connections.Connection
    contexts: list[Any] = []

    class PymysqlConnection(driver_class):  # type: ignore[misc]
        """A PyMySQL connection that reuses the default TLS context, because creating one takes a tenth of a second."""

        def _create_ssl_ctx(self, options: Any) -> Any:
            if options:
                return super()._create_ssl_ctx(options)
            if not contexts:
                contexts.append(super()._create_ssl_ctx(options))
            return contexts[0]

    return PymysqlConnection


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
