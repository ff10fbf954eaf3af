"""An HTTP bank without idempotency keys. It pays each request that it accepts, and the seed chooses the requests that go wrong."""

import json
import random
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from tests.scenarios.payments.service import CLIENT_TIMEOUT, HANDLER_TIMEOUT
from tests.support.environment import free_port


class Reaction(NamedTuple):
    """What the bank does with one request. The times are seconds since its arrival, and None means never."""

    name: str
    pays_at: float | None
    ends_at: float
    status: int | None
    """None if the bank closes the connection without an answer."""


USUAL = Reaction("pays", 0.1, 0.2, 200)
FAULTS = (
    Reaction("loses the answer", 0.1, 0.2, None),
    Reaction("loses the request", None, 0.2, None),
    Reaction("fails after paying", 0.1, 0.2, 500),
    Reaction("records late", 1.5, 0.2, 504),
    Reaction("answers after the handler's timeout", 0.1, (HANDLER_TIMEOUT + CLIENT_TIMEOUT) / 2, 200),
    Reaction("hangs, and then pays", CLIENT_TIMEOUT + 0.5, CLIENT_TIMEOUT + 0.5, 200),
    Reaction("hangs", None, CLIENT_TIMEOUT + 0.5, None),
    Reaction("declines", None, 0.1, 402),
    Reaction("is busy", None, 0.1, 429),
)
FAULTY_SHARE = 0.2


class Request(NamedTuple):
    claim: int
    worker: int
    """The id of the process that sent it."""


class Bank:
    """The server and its books, as a context manager.

    A fifth of the claims, and at least one per fault, get a fault at their first request. So does a fifth of the second requests.
    """

    def __init__(self, seed, claims):
        chance = random.Random(seed)
        unlucky = chance.sample(range(claims), max(len(FAULTS), round(FAULTY_SHARE * claims)))
        self._plans = {claim: [FAULTS[position % len(FAULTS)]] for position, claim in enumerate(unlucky)}
        for plan in self._plans.values():
            if chance.random() < FAULTY_SHARE:
                plan.append(chance.choice(FAULTS))
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self._lock = threading.Lock()  # guards the plans and the three collections below
        self._open_requests = []
        self._payments = defaultdict(list)
        self.reactions = Counter()
        self._server = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        self._server = _Server(("127.0.0.1", self._port), _Handler)
        self._server.bank = self
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def stop(self):
        """Refuse new connections. The open requests continue."""
        self._server.shutdown()
        self._server.server_close()

    def open_requests(self):
        with self._lock:
            return list(self._open_requests)

    def payments(self):
        """Return the references of each paid claim's payments."""
        with self._lock:
            return {claim: list(references) for claim, references in self._payments.items()}

    def process(self, request, end):
        """React to a request, and call `end` with the status and text of its answer."""
        with self._lock:
            plan = self._plans.get(request.claim)
            reaction = plan.pop(0) if plan else USUAL
            self.reactions[reaction.name] += 1
            reference = f"transfer-{self.reactions.total()}"
            self._open_requests.append(request)

        def pay():
            with self._lock:
                self._payments[request.claim].append(reference)

        actions = [] if reaction.pays_at is None else [(reaction.pays_at, pay)]
        actions.append((reaction.ends_at, lambda: end(reaction.status, reference if reaction.status == 200 else "")))
        elapsed = 0
        for at, action in sorted(actions, key=lambda timed: timed[0]):
            time.sleep(at - elapsed)
            elapsed = at
            action()
        with self._lock:
            self._open_requests.remove(request)


class _Server(ThreadingHTTPServer):
    request_queue_size = 64


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        if body := self.rfile.read(int(self.headers["Content-Length"])):  # a worker can be killed after the headers
            self.server.bank.process(Request(**json.loads(body)), self._end)

    def _end(self, status, text):
        if status is not None:  # otherwise the connection closes when `do_POST` returns
            with suppress(OSError):  # the worker has been killed, or has stopped waiting
                self.send_response(status)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text.encode())

    def log_message(self, *_):
        pass
