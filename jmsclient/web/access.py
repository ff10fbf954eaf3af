"""Who may read the console, and who may act on it. Source: rule OP-12.

A token in the header `Authorization` allows both. A browser's `EventSource` sends no header, so the page trades the token for a
cookie, which allows reading only. A page of another origin is refused whatever it sends along. A name that a stranger has pointed
at this port (DNS rebinding) needs no list of hosts: the browser has neither token nor cookie for that name.
"""

from __future__ import annotations

import hashlib
import time

from starlette.exceptions import HTTPException
from starlette.requests import Request

from jmsclient.web.tokens import VARIABLE, AccessTokens

COOKIE_TTL = 12 * 3600
"""Seconds for which a cookie is good."""


class ConsoleAccess:
    """Each check returns the person's name, or raises HTTPException with a sentence for them."""

    def __init__(self, tokens: AccessTokens) -> None:
        self._tokens = tokens

    def actor(self, request: Request) -> str:
        """Who has sent their token."""
        _refuse_other_origins(request)
        return self._require_user(self._tokens.name_of(request.headers.get("authorization")))

    def reader(self, request: Request) -> str:
        """Who has sent their token or their cookie."""
        if "authorization" in request.headers:
            return self.actor(request)
        _refuse_other_origins(request)
        until, _, signature = request.cookies.get(_cookie_name(request), "").partition(".")
        name = self._tokens.signer_of(_signed_text(request, until), signature)
        return self._require_user(name if name is not None and int(until) > time.time() else None)

    def cookie(self, request: Request) -> str:
        """The header `Set-Cookie` for who has sent their token. The token signs it, so it holds in every process and through
        restarts, and ends with the token. Without `Path` a browser keeps it for the console's own folder, wherever that is."""
        until = str(int(time.time()) + COOKIE_TTL)
        signature = self._tokens.sign(self.actor(request), _signed_text(request, until))
        secure = "; Secure" if request.headers.get("origin", request.scope["scheme"]).startswith("https") else ""
        return f"{_cookie_name(request)}={until}.{signature}; Max-Age={COOKIE_TTL}; HttpOnly; SameSite=Strict{secure}"

    def _require_user(self, name: str | None) -> str:
        if name is None:
            text = (
                "This token is not valid for this console."
                if self._tokens
                else f"This console has no token: set {VARIABLE} and restart it."
            )
            raise HTTPException(401, text, {"WWW-Authenticate": "Bearer"})
        return name


def _refuse_other_origins(request: Request) -> None:
    """The browser's own word counts first, for a proxy may have changed `Host`. A program sends neither header."""
    site, origin = request.headers.get("sec-fetch-site"), request.headers.get("origin")
    same = origin is None or origin.partition("://")[2] == request.headers.get("host")
    if not (same if site is None else site in ("same-origin", "none")):
        raise HTTPException(403, "Cross-origin requests are not allowed. A proxy must forward the Host header.")


def _cookie_name(request: Request) -> str:
    """A browser shares cookies among all ports of a host, so two consoles there would overwrite each other's."""
    return "jmsclient-" + hashlib.sha256(request.headers.get("host", "").encode()).hexdigest()[:8]


def _signed_text(request: Request, until: str) -> str:
    return f"read {request.headers.get('host')!r} until {until}"
