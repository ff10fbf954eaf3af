"""A mock of the guide's carrier on the loopback interface. It has no idempotency key, keeps books, and fails on demand."""

from __future__ import annotations

import json
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit


@dataclass(frozen=True, kw_only=True)
class Behaviour:
    """How the carrier treats requests. All times are in seconds."""

    fails: bool = False
    """Whether requests get the status 503, whatever their effect."""
    answers_after: float = 0.05
    drops_half: bool = False
    """Whether every second request has no effect."""
    lateness: float = 0.0
    """The time from a request to its effect."""
    lag: float = 0.0
    """The time from an effect until the lookup shows it."""
    fails_lookups: bool = False
    """Whether lookups get the status 503, after the same delay as requests."""
    green_checks: float = math.inf
    """The number of health checks that succeed."""


@dataclass(frozen=True, kw_only=True)
class Effect:
    path: str
    request: dict
    reference: str
    at: float
    visible_at: float


class Carrier(ThreadingHTTPServer):
    """The server, as a context manager. `requests` and `health_checks` count those under the current behaviour."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests = self.health_checks = 0
        self._behaviour = Behaviour()
        self._books: list[Effect] = []
        self._lock = threading.Lock()  # guards the counts, the behaviour and the books

    def __enter__(self) -> Carrier:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    @contextmanager
    def behaving(self, behaviour: Behaviour) -> Iterator[None]:
        self._switch(behaviour)
        yield
        self._switch(Behaviour())

    def effects(self) -> list[Effect]:
        """Return all effects in their order, including those that are still to come."""
        with self._lock:
            return sorted(self._books, key=lambda effect: effect.at)

    def post(self, path: str, request: dict) -> tuple[int, object]:
        with self._lock:
            behaviour, reference = self._behaviour, f"R{len(self._books)}"
            self.requests += 1
            is_dropped = behaviour.drops_half and self.requests % 2 == 0
            if not is_dropped:
                at = time.monotonic() + behaviour.lateness
                self._books.append(Effect(path=path, request=request, reference=reference, at=at, visible_at=at + behaviour.lag))
        time.sleep(behaviour.answers_after)
        return (503, {}) if behaviour.fails or is_dropped else (200, {"reference": reference})

    def find(self, path: str, number: int) -> tuple[int, object]:
        if (behaviour := self._behaviour).fails_lookups:
            time.sleep(behaviour.answers_after)
            return 503, {}
        visible = [effect for effect in self.effects() if effect.visible_at <= time.monotonic()]
        return 200, [{"reference": effect.reference} for effect in visible if (effect.path, effect.request["id"]) == (path, number)]

    def check_health(self) -> tuple[int, object]:
        with self._lock:
            self.health_checks += 1
            return 200 if self.health_checks <= self._behaviour.green_checks else 503, {}

    def _switch(self, behaviour: Behaviour) -> None:
        with self._lock:
            self._behaviour = behaviour
            self.requests = self.health_checks = 0


class _Request(BaseHTTPRequestHandler):
    server: Carrier

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        if len(body := self.rfile.read(length)) == length:  # a killed worker may have sent only the headers
            self._answer(*self.server.post(self.path, json.loads(body)))

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/status":
            self._answer(*self.server.check_health())
        else:
            self._answer(*self.server.find(url.path, int(parse_qs(url.query)["id"][0])))

    def log_message(self, *_: object) -> None:
        """Log nothing."""

    def _answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        with suppress(OSError):  # the worker has given up, or was killed
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
