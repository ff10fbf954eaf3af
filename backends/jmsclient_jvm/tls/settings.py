"""Parses the TLS parameters that `artemis:`, `openwire:` and `ibmmq:` URLs share with AMQP URLs."""

from __future__ import annotations

from dataclasses import dataclass, field

from jmsclient.errors import ConfigurationError
from jmsclient.urls.parameters import UrlParameters

_DETAILS = ("ca_file", "cert_file", "key_file", "key_password", "verify")


@dataclass(frozen=True, kw_only=True, slots=True)
class TlsSettings:
    """The PEM files of a TLS connection. Without `ca_file`, Java's trust store applies."""

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    key_password: str | None = field(default=None, repr=False)
    has_details: bool = False
    """Whether the URL has more than `tls=yes`."""

    @property
    def has_files(self) -> bool:
        return self.ca_file is not None or self.cert_file is not None


def pop_tls_settings(parameters: dict[str, str], *, is_implied: bool = False) -> TlsSettings | None:
    """Remove the TLS parameters, and return their settings, or None without TLS. Raises ConfigurationError.

    With `is_implied`, another parameter has already turned TLS on.
    """
    values = {name: parameters.pop(name) for name in ("tls", *_DETAILS) if name in parameters}
    parsed = UrlParameters(values, hide_values=True)
    details = [name for name in _DETAILS if name in values]
    if not parsed.boolean("tls", default=False) and not is_implied:
        if details:
            raise ConfigurationError(f"{details[0]} is for TLS; add tls=yes, or leave it out")
        return None
    if not parsed.boolean("verify", default=True):
        raise ConfigurationError("a Java client always verifies the broker's certificate; replace verify=no with ca_file=FILE")
    for name in ("key_file", "key_password"):
        if name in values and "cert_file" not in values:
            raise ConfigurationError(f"{name} needs cert_file, the matching certificate")
    return TlsSettings(
        ca_file=values.get("ca_file"),
        cert_file=values.get("cert_file"),
        key_file=values.get("key_file"),
        key_password=values.get("key_password"),
        has_details=bool(details),
    )
