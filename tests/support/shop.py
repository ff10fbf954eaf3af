"""A real worker with a console on a local port, and helpers that make its messages fail, hang or become In Doubt."""

from __future__ import annotations

import json
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPMessage
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode
from uuid import uuid4

from starlette.applications import Starlette
from starlette.routing import Mount

import jmsclient
from jmsclient import Message, Worker, WorkerOptions
from jmsclient.destination import parse_destination
from jmsclient.history import open_history
from jmsclient.history.commands import Complete
from jmsclient.history.outbox import OutboxQueue
from jmsclient.jms.sending.outgoing import build_content
from jmsclient.message.envelope import encode
from jmsclient.outbox.records import new_content, to_record
from jmsclient.trigger.state.parked_sends import with_outgoing
from jmsclient.web.server import HttpServer
from tests.support.waiting import wait_until

TOKEN = "0123456789abcdef-ada"
BEARER = {"Authorization": f"Bearer {TOKEN}"}
HOSTILE = '"><img src=x onerror=alert(1)><script>alert(2)</script>'


class ConsoleResponse(NamedTuple):
    status: int
    headers: HTTPMessage
    text: str


class ConsoleClient:
    """An HTTP client for the API of the console at `address`."""

    def __init__(self, address: str) -> None:
        self.address = address

    def http(self, path: str, headers: dict[str, str], body: str | None = None) -> ConsoleResponse:
        _, _, host, folder = self.address.split("/", 3)
        with closing(HTTPConnection(host, timeout=90)) as connection:
            connection.request("GET" if body is None else "POST", f"/{folder}{path}", body, headers)
            response = connection.getresponse()
            return ConsoleResponse(response.status, response.headers, response.read().decode())

    def get(self, view: str, **query: object) -> Any:
        return _parse_json(self.http(f"api/{view}?{urlencode(query)}", BEARER))

    def act(self, act: str, *on: str, **more: object) -> Any:
        return _parse_json(self.http("api/act", BEARER, json.dumps({"act": act, "on": on, **more})))

    def poll(self, view: str, condition: Any, **query: object) -> Any:
        """Poll a view and return the first response that meets the condition. The delay between polls grows to save CPU time."""
        for attempt in range(600):
            if condition(data := self.get(view, **query)):
                return data
            threading.Event().wait(min(0.2, 0.02 * attempt))
        raise AssertionError(data)

    def wait_for_problem(self, title: str) -> Any:
        """Wait for a problem whose title contains `title`, and return it."""
        now = self.poll("now", lambda now: any(title in problem["title"] for problem in now["problems"]))
        return next(problem for problem in now["problems"] if title in problem["title"])

    def reasons(self, count: int) -> list[Any]:
        """Wait until the console has read `count` dead letters, and return their groups by reason."""

        def all_read(_: object) -> bool:
            return bool(self.poll("reasons", lambda data: data["complete"], more="")["read"] == count)

        self.poll("reasons", all_read)
        return list(self.poll("reasons", lambda data: data["complete"], more="")["items"])


def _parse_json(response: ConsoleResponse) -> Any:
    """Assert that the status is 200 and parse the JSON body. Reject NaN, as a browser does."""
    assert response.status == 200, response.text
    return json.loads(response.text, parse_constant=lambda name: {}[name])


class Shop(ConsoleClient):
    """A worker with a console. Its trigger `book` consumes `queue`.

    The handler raises for a body with the key `fails` until `bug_fixed` is set. It blocks for a body with the key `hangs` until
    `unblock` is set.
    """

    def __init__(
        self, stack: ExitStack, folder: Path, url: str = "", *, queue: str = "orders", bodies: bool | None = None, **trigger: Any
    ) -> None:
        self.url, self.queue, self.stack = url or f"embedded:{uuid4().hex}?private=yes", queue, stack
        self.history_url = trigger.pop("history", f"sqlite:{folder / 'history.db'}")
        self.name = f"shop-{uuid4().hex[:6]}"
        self.booked: list[str] = []
        self.bug_fixed = False
        self.unblock = threading.Event()
        self.connection = stack.enter_context(jmsclient.connect(self.url))
        self.session = self.connection.create_session()
        self.history = stack.enter_context(open_history(self.history_url, namespace=self.name))
        self.worker = self.start_worker(folder / "journal.jsonl" if trigger.pop("journal", True) else None, **trigger)
        self._bodies = bodies
        self.serve("0")
        stack.callback(self.stop_serving)

    def start_worker(self, journal: Path | None = None, **trigger: Any) -> Worker:
        options = WorkerOptions(journal=journal, heartbeat_interval=0.2)
        worker = Worker(self.url, name=self.name, history=self.history_url, options=options)
        worker.trigger(self.queue, name="book", **trigger)(self.book)
        self.stack.enter_context(worker)
        self.stack.callback(self.unblock.set)
        return worker

    def serve(self, port: str) -> None:
        self.console = jmsclient.console(self.worker, tokens={"ada": TOKEN}, bodies=self._bodies)
        self.server = HttpServer(port, Starlette(routes=[Mount("/jms", self.console)]))
        self.server.start()
        self.address = f"{self.server.url}/jms/"

    def stop_serving(self) -> None:
        self.console.close()
        self.server.stop()

    def book(self, message: Message) -> None:
        if "fails" in message.body and not self.bug_fixed:
            raise (KeyError if message.body["fails"] == "key" else ValueError)(message.body["fails"])
        if "hangs" in message.body:
            self.charge()
        self.booked.append(message.properties["uuid"])

    def charge(self) -> None:
        self.unblock.wait()

    def send(self, *ids: str, **body: object) -> None:
        with self.session.create_producer(self.queue) as producer:
            producer.send_many([Message({"item": "tea", **body}, properties={"uuid": message_id}) for message_id in ids])

    def park_unconfirmed_send(self, id_: str) -> str:
        """Park a message with an unconfirmed outgoing message to this worker's queue, and return the outgoing message's id."""
        queue, onward = parse_destination(self.queue), f"{id_}-onward"
        handled, sent = (
            build_content(
                Message({"item": "tea"}, properties={"uuid": message_id}), destination=queue, message_id=f"ID:{message_id}", now=1.0
            )
            for message_id in (id_, onward)
        )
        copy = with_outgoing(encode(handled), "uuid", [(queue, sent)])
        self.history.park("book", id_, source="uuid", token="t", envelope=copy, reason="send_in_doubt")
        return onward

    def refuse_in_outbox(self, id_: str, *, held: Sequence[str] = (), reason: str = "no such queue") -> None:
        """Store an outbox message for `invoices` as refused, and others with its key as held behind it."""
        invoices, outbox = parse_destination("invoices"), self.history.outbox
        contents = [new_content(invoices, {"total": 7}, {"properties": {"uuid": uuid}}) for uuid in (id_, *held)]
        outgoing = [to_record(invoices, content, id_) for content in contents]
        self.history.exchange([Complete(trigger="book", id=f"sender of {id_}", token="t", outgoing=outgoing)])
        queue = OutboxQueue("book", invoices.address)
        outbox.settle(queue, "relay", [], {outbox.take(queue, "relay", 60)[0][0]: reason})
        outbox.take(queue, "relay", 60)  # this holds the others
        outbox.settle(queue, "relay", [], {})

    def make_in_doubt(self, *ids: str, **body: object) -> None:
        """Make the worker park these ids, as if a previous worker had been killed while handling them."""
        for message_id in ids:
            self.history.claim("book", message_id, source="uuid", lease=0.0)
        self.send(*ids, **body)
        wait_until(lambda: {entry.id for entry in self.history.in_doubt()} >= set(ids))
