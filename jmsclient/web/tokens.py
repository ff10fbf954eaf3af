"""The named access tokens for the console and `/metrics` (OP-3).

Tokens come from JMSCLIENT_HTTP_TOKENS or from a file, as `NAME:TOKEN` entries separated by white space. They never appear in errors
or logs.
"""

from __future__ import annotations

import hmac
import logging
import secrets
import sys
from collections.abc import Iterable, Mapping

from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.settings import LayeredSettings
from jmsclient.system.files import warn_if_world_accessible

VARIABLE = "JMSCLIENT_HTTP_TOKENS"
MIN_TOKEN_LENGTH = 16
"""The minimum number of characters in a token, because any client that reaches the port can try to guess it."""
EXPECTED_FORMAT = (
    f"expected NAME:TOKEN, with a token of {MIN_TOKEN_LENGTH} characters or more; generate one with: openssl rand -hex 16"
)


class AccessTokens:
    """An immutable, thread-safe set of named tokens."""

    def __init__(self, tokens: Mapping[str, str], *, generated: bool = False) -> None:
        """Store the tokens by user name. `generated` marks a token that `announce` must show to the user."""
        self._generated = generated
        self._tokens = {name: token.encode() for name, token in tokens.items()}

    def __bool__(self) -> bool:
        return bool(self._tokens)

    def __repr__(self) -> str:
        return f"AccessTokens({', '.join(self._tokens)})"

    def name_of(self, authorization: str | None) -> str | None:
        """Return the user name for an `Authorization` header, or None if its token is invalid. Compares in constant time."""
        scheme, _, credentials = (authorization or "").partition(" ")
        if scheme.lower() != "bearer":
            return None
        presented_token = credentials.strip().encode("utf-8", "surrogateescape")
        names = [name for name, token in self._tokens.items() if hmac.compare_digest(token, presented_token)]
        return names[0] if names else None

    @property
    def first(self) -> str:
        """The first token, or an empty string. Commands that share the worker's settings use it to sign in."""
        return next(iter(self._tokens.values()), b"").decode()

    def sign(self, name: str, text: str) -> str:
        """Return the HMAC of `text`, with the token of the user `name` as its key."""
        return hmac.new(self._tokens[name], text.encode(), "sha256").hexdigest()

    def signer_of(self, text: str, signature: str) -> str | None:
        """Return the name of the user whose token signed `text`, or None if the signature is invalid."""
        return next(
            (name for name in self._tokens if hmac.compare_digest(self.sign(name, text).encode(), signature.encode())), None
        )

    def or_terminal_token(self, token: str | None = None) -> AccessTokens:
        """Return these tokens. If there are none and stderr is a terminal, return `token` or a newly generated token instead."""
        return self if self or not sys.stderr.isatty() else AccessTokens({"terminal": token or new_token()}, generated=True)

    def announce(self, resource: str, worker: str) -> None:
        """Print a generated token on stderr, bypassing the log. If there is no token, warn that `resource` is inaccessible."""
        if self._generated:
            print(f"jmsclient: the token for {resource} is {self.first}", file=sys.stderr, flush=True)
        elif not self:
            text = f"no token is configured for {resource}: set {VARIABLE} or {VARIABLE}_FILE"
            emit("worker", "http_without_tokens", text, level=logging.WARNING, worker=worker)


def new_token() -> str:
    """Generate a cryptographically random token."""
    return secrets.token_urlsafe(24)


def tokens_from(settings: LayeredSettings, name: str = "http_tokens") -> AccessTokens:
    """Read the tokens from the setting `name`. A ConfigurationError gives the position of an invalid entry, but not its text."""
    tokens = _parse_tokens((settings[name] or "").split(), settings.origin(name))
    if file := settings.secret_file(name):
        warn_if_world_accessible(file, "worker", "token file")
    return AccessTokens(tokens)


def checked_tokens(tokens: Mapping[str, str]) -> AccessTokens:
    """Validate tokens that the application passes by user name. Raises ConfigurationError."""
    if not isinstance(tokens, Mapping) or any(":" in name for name in tokens):
        raise ConfigurationError('tokens: expected a token for each name, such as {"ada": TOKEN}, and no colon in a name')
    return AccessTokens(_parse_tokens((f"{name}:{token}" for name, token in tokens.items()), "tokens"))


def _parse_tokens(entries: Iterable[str], origin: str) -> dict[str, str]:
    tokens: dict[str, str] = {}
    for number, entry in enumerate(entries, 1):
        name, _, token = entry.partition(":")
        if not name or len(token) < MIN_TOKEN_LENGTH or not entry.isascii():
            raise ConfigurationError(f"{origin}, entry {number}: {EXPECTED_FORMAT}")
        if name in tokens:
            raise ConfigurationError(f"{origin}, entry {number}: duplicate name; give each token its own name")
        tokens[name] = token
    return tokens
