"""Serves the console's static files and its JSON API as an ASGI application (OP-12, docs/reference/console.md).

All URLs are relative. The static files contain no data and need no authentication. Blocking calls run on a thread, because the
event loop may belong to the user's application.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from jmsclient.concurrency.queries import start_query
from jmsclient.errors import ConfigurationError, JmsClientError, UnsupportedFeatureError
from jmsclient.operations.console.actions import ActionRequest
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.console.live_rows import ShownRows
from jmsclient.operations.console.service import ConsoleService
from jmsclient.operations.console.text import Json
from jmsclient.web.access import ConsoleAccess
from jmsclient.web.tokens import AccessTokens

HEADERS = {
    "Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}
MEDIA_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
REQUEST_TIMEOUT = 60.0
"""Seconds that a request waits for its result before it fails with status 504."""
EVENT_INTERVAL = 1.0
EVENTS_PER_STREAM = 5
"""The number of events after which a stream ends and the browser reconnects.

Short streams let a server that waits for open requests shut down, and ensure that an expired cookie is noticed.
"""
MAX_REQUEST_SIZE = 4 << 20
Query = Mapping[str, str]
T = TypeVar("T")


class ConsoleApplication:
    """The console as an ASGI application, which can be served or mounted.

    It disconnects from the broker automatically when its worker stops. `close` shuts it down permanently.
    """

    def __init__(self, service: ConsoleService, tokens: AccessTokens) -> None:
        self._service = service
        self._access = ConsoleAccess(tokens)
        views: dict[str, Callable[[Query], Json]] = {
            "now": lambda query: service.now(query.get("q", "")),
            "holders": lambda query: service.holders(query.get("destination", "")),
            "in-doubt": lambda query: service.messages.in_doubt(
                _row_offset(query), all_keys=query.get("keys") == "all", until=_time_limit(query)
            ),
            "reasons": lambda query: service.messages.reasons(rescan="more" not in query),
            "dead-letters": lambda query: service.messages.dead_letters(
                query.get("reason", ""), _row_offset(query), query.get("text")
            ),
            "outbox": lambda _: service.messages.outbox(),
            "refused": lambda query: service.messages.refused(query.get("reason", ""), _row_offset(query)),
            "find": lambda query: service.messages.find(query.get("q", ""), _row_offset(query)),
            "message": lambda query: service.messages.message(MessageKey.parse(query.get("key", ""))),
        }
        routes = [
            Route("/api/events", self._events),
            Route("/api/session", self._session, methods=["POST"]),
            Route("/api/act", self._action, methods=["POST"]),
            Route("/api/current", partial(self._query, ShownRows, service.live.current), methods=["POST"]),
            Route("/api/drop-preview", partial(self._query, ActionRequest, service.preview_drop), methods=["POST"]),
            *(Route(f"/api/{name}", partial(self._view, view)) for name, view in views.items()),
            *(_file_route(path) for path in (Path(__file__).parent / "page").iterdir() if path.suffix in MEDIA_TYPES),
        ]
        self._application = Starlette(routes=routes, exception_handlers={HTTPException: _error_response})

    async def __call__(self, scope: Any, receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]) -> None:
        await self._application(scope, receive, send)

    def close(self) -> None:
        """Stop the console's event streams and background thread, and close its connection. Idempotent and thread-safe."""
        self._service.close()

    async def _view(self, view: Callable[[Query], Json], request: Request) -> Response:
        self._access.authenticate_reader(request)
        return _json_response(await _call_in_thread(partial(view, request.query_params)))

    async def _session(self, request: Request) -> Response:
        return _json_response(
            json.dumps({"name": self._access.authenticate(request)}), headers={"Set-Cookie": self._access.cookie(request)}
        )

    async def _action(self, request: Request) -> Response:
        user = self._access.authenticate(request)
        action = await _read_body(request, ActionRequest, "action")
        return _json_response(await _call_in_thread(partial(self._service.perform_action, action, user)))

    async def _query(self, kind: Callable[..., T], view: Callable[[T], Json], request: Request) -> Response:
        """Serve a view whose arguments are too long for a URL."""
        self._access.authenticate_reader(request)
        return _json_response(await _call_in_thread(partial(view, await _read_body(request, kind, "request"))))

    async def _events(self, request: Request) -> Response:
        self._access.authenticate_reader(request)
        headers = {**HEADERS, "X-Accel-Buffering": "no"}
        return StreamingResponse(self._stream(request.query_params.get("q", "")), headers=headers, media_type="text/event-stream")

    async def _stream(self, text: str) -> AsyncIterator[str]:
        yield f"retry: {EVENT_INTERVAL * 1000:.0f}\n\n"
        next_event_at = time.monotonic()
        for _ in range(EVENTS_PER_STREAM):
            await asyncio.sleep(next_event_at - time.monotonic())
            next_event_at = time.monotonic() + EVENT_INTERVAL
            if self._service.closed:
                return
            yield f"event: now\ndata: {await _call_in_thread(partial(self._service.now, text))}\n\n"


async def _read_body(request: Request, kind: Callable[..., T], name: str) -> T:
    body = bytearray()
    try:
        async for chunk in request.stream():
            body += chunk
            if len(body) > MAX_REQUEST_SIZE:
                raise HTTPException(413, "This request is too large: select fewer items.")
        return kind(**json.loads(body))
    except (ValueError, TypeError, RecursionError, ConfigurationError, ClientDisconnect) as error:
        raise HTTPException(400, f"Invalid {name}: {error}") from None


async def _call_in_thread(call: Callable[[], Json]) -> str:
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT):
            return await asyncio.wrap_future(start_query(lambda: json.dumps(call(), separators=(",", ":"))))
    except JmsClientError as error:
        status = 501 if isinstance(error, UnsupportedFeatureError) else 400 if isinstance(error, ConfigurationError) else 503
        raise HTTPException(status, str(error)) from error
    except TimeoutError:
        raise HTTPException(504, f"No response after {REQUEST_TIMEOUT:.0f} s. The operation is still running.") from None


def _time_limit(query: Query) -> float:
    try:
        return float(query.get("until", "inf"))
    except ValueError:
        raise ConfigurationError("until must be a time in seconds since 1970") from None


def _row_offset(query: Query) -> int:
    try:
        return max(0, int(query.get("after", "0")))
    except ValueError:
        raise ConfigurationError("after: expected the number of rows to skip") from None


def _file_route(path: Path) -> Route:
    content = path.read_bytes()

    async def serve(_: Request) -> Response:
        return Response(content, headers=HEADERS, media_type=MEDIA_TYPES[path.suffix])

    return Route("/" + path.name.removesuffix("index.html"), serve)


def _json_response(text: str, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    return Response(text, status, {**HEADERS, **(headers or {})}, "application/json")


async def _error_response(_: Request, error: HTTPException) -> Response:
    return _json_response(json.dumps({"error": error.detail}), error.status_code, error.headers)
