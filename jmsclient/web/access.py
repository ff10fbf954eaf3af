"""Authenticates the console's requests (OP-12).

A token in the `Authorization` header permits reading and actions. A browser's `EventSource` cannot send headers, so the page
exchanges the token for a cookie that permits only reading. Cross-origin requests are always refused. DNS rebinding needs no list of
allowed hosts, because the browser has neither a token nor a cookie for the attacker's host name.
"""

from __future__ import annotations

import hashlib
import time

from starlette.exceptions import HTTPException
from starlette.requests import Request

from jmsclient.web.tokens import VARIABLE, AccessTokens

COOKIE_TTL = 12 * 3600
"""Seconds for which a session cookie is valid."""


class ConsoleAccess:
    """Checks a request's credentials. Each check returns the user name, or raises HTTPException with an explanation."""

    def __init__(self, tokens: AccessTokens) -> None:
        self._tokens = tokens

    def authenticate(self, request: Request) -> str:
        """Return the name of the user whose token is in the request."""
        _refuse_other_origins(request)
        return self._require_user(self._tokens.name_of(request.headers.get("authorization")))

    def authenticate_reader(self, request: Request) -> str:
        """Return the name of the user whose token or session cookie is in the request."""
        if "authorization" in request.headers:
            return self.authenticate(request)
        _refuse_other_origins(request)
        expires_at, _, signature = request.cookies.get(_cookie_name(request), "").partition(".")
        name = self._tokens.signer_of(_signed_text(request, expires_at), signature)
        return self._require_user(name if name is not None and int(expires_at) > time.time() else None)

    def cookie(self, request: Request) -> str:
        """Return the `Set-Cookie` header for a request that has a valid token.

        The cookie is signed with the token, so it is valid in every process and across restarts, until the token is revoked. It has
        no `Path`, so the browser limits it to the path at which the console is mounted.
        """
        expires_at = str(int(time.time()) + COOKIE_TTL)
        signature = self._tokens.sign(self.authenticate(request), _signed_text(request, expires_at))
        secure = "; Secure" if request.headers.get("origin", request.scope["scheme"]).startswith("https") else ""
        return f"{_cookie_name(request)}={expires_at}.{signature}; Max-Age={COOKIE_TTL}; HttpOnly; SameSite=Strict{secure}"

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
    """Raise HTTPException for a cross-origin request.

    `Sec-Fetch-Site` takes precedence over `Origin`, because a proxy may have changed `Host`. Clients other than browsers send
    neither header, and are accepted.
    """
    site = request.headers.get("sec-fetch-site")
    origin = request.headers.get("origin")
    is_same_origin = origin is None or origin.partition("://")[2] == request.headers.get("host")
    if not (is_same_origin if site is None else site in ("same-origin", "none")):
        raise HTTPException(403, "Cross-origin requests are not allowed. A proxy must forward the Host header.")


def _cookie_name(request: Request) -> str:
    """Return a cookie name that is unique to the host and port, because browsers share cookies among the ports of a host."""
    return "jmsclient-" + hashlib.sha256(request.headers.get("host", "").encode()).hexdigest()[:8]


def _signed_text(request: Request, expires_at: str) -> str:
    return f"read {request.headers.get('host')!r} until {expires_at}"
