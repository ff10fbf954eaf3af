"""Who may read what a worker serves: tokens, each with the name of the person or program that has it.

They come from JMSCLIENT_HTTP_TOKENS or from a file, as `NAME:TOKEN` with white space between them. No error and no log has a token
in it. Nothing here knows of HTTP but what `Authorization: Bearer` looks like. Source: rule OP-3.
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
"""Characters that a token has at least: anybody who reaches the port may guess."""
EXPECTED_FORMAT = (
    f"expected NAME:TOKEN, with a token of {MIN_TOKEN_LENGTH} characters or more; generate one with: openssl rand -hex 16"
)


class AccessTokens:
    """Immutable, so any thread may ask."""

    def __init__(self, tokens: Mapping[str, str], *, generated: bool = False) -> None:
        """`tokens` by name; `generated`: nobody gave them, so nobody knows them yet."""
        self._generated = generated
        self._tokens = {name: token.encode() for name, token in tokens.items()}

    def __bool__(self) -> bool:
        return bool(self._tokens)

    def __repr__(self) -> str:
        return f"AccessTokens({', '.join(self._tokens)})"

    def name_of(self, authorization: str | None) -> str | None:
        """Whose token the header `Authorization` has; None: nobody's. Takes as long for a wrong one as for a right one."""
        scheme, _, credentials = (authorization or "").partition(" ")
        if scheme.lower() != "bearer":
            return None
        presented = credentials.strip().encode("utf-8", "surrogateescape")
        names = [name for name, token in self._tokens.items() if hmac.compare_digest(token, presented)]
        return names[0] if names else None

    @property
    def first(self) -> str:
        """The first token, for a command that has the worker's own settings; empty where there is none."""
        return next(iter(self._tokens.values()), b"").decode()

    def sign(self, name: str, text: str) -> str:
        """A signature of the text that only the token of this name can make, and that does not give the token away."""
        return hmac.new(self._tokens[name], text.encode(), "sha256").hexdigest()

    def signer_of(self, text: str, signature: str) -> str | None:
        """Whose token has signed the text; None: nobody's."""
        return next(
            (name for name in self._tokens if hmac.compare_digest(self.sign(name, text).encode(), signature.encode())), None
        )

    def or_terminal_token(self, token: str | None = None) -> AccessTokens:
        """The tokens that there are; without any one that was `token` or a new one, where a terminal can show it."""
        return self if self or not sys.stderr.isatty() else AccessTokens({"terminal": token or new_token()}, generated=True)

    def announce(self, resource: str, worker: str) -> None:
        """Show a token that was made, past every log; or warn that `resource` is open to nobody."""
        if self._generated:
            print(f"jmsclient: the token for {resource} is {self.first}", file=sys.stderr, flush=True)
        elif not self:
            text = f"no token is configured for {resource}: set {VARIABLE} or {VARIABLE}_FILE"
            emit("worker", "http_without_tokens", text, level=logging.WARNING, worker=worker)


def new_token() -> str:
    """A token that nobody guesses."""
    return secrets.token_urlsafe(24)


def tokens_from(settings: LayeredSettings, name: str = "http_tokens") -> AccessTokens:
    """The tokens of this setting. Raises ConfigurationError, which says where the mistake is and not what it is."""
    tokens = _parse_tokens((settings[name] or "").split(), settings.origin(name))
    if file := settings.secret_file(name):
        warn_if_world_accessible(file, "worker", "token file")
    return AccessTokens(tokens)


def checked_tokens(tokens: Mapping[str, str]) -> AccessTokens:
    """The tokens that a program gives, by name. Raises ConfigurationError as `tokens_from` does."""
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
