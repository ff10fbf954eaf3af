"""Each message has its own Sentry scope, and a failed message gives one event."""

import asyncio
import logging
import threading
from contextlib import asynccontextmanager, contextmanager

import pytest
import sentry_sdk
from fastapi import FastAPI
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from starlette.testclient import TestClient

from jmsclient import Delivery, Middleware, Retry, TransientError, Worker
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.filterwarnings("ignore:the test has not read these dead letters")  # the tests read Sentry's events


class MemoryTransport(sentry_sdk.Transport):
    def __init__(self):
        super().__init__()
        self.events = []

    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            self.events.append(event)


@pytest.fixture(params=[None, logging.ERROR], ids=["logs are breadcrumbs", "logs are events"])
def events(request):
    """Initialize Sentry with the logging default of version 3 or 2. Its other integrations would patch the test process."""
    transport = MemoryTransport()
    integrations = [DedupeIntegration(), LoggingIntegration(event_level=request.param)]
    with sentry_sdk.isolation_scope():
        sentry_sdk.init(
            "http://key@127.0.0.1/1", transport=transport, default_integrations=False, integrations=integrations, release="1"
        )
        sentry_sdk.set_tag("service", "billing")
        yield transport.events
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


def mark(name):
    sentry_sdk.set_tag(f"seen.{name}", "yes")
    sentry_sdk.add_breadcrumb(category="test", message=name)
    if name != "anonymous":
        sentry_sdk.set_user({"id": name})


def marks(event):
    """Return an event's user, and the names that `mark` has left in its tags and its breadcrumbs."""
    crumbs = [crumb["message"] for crumb in event["breadcrumbs"]["values"] if crumb["category"] == "test"]
    return event.get("user", {}).get("id"), [tag[5:] for tag in event["tags"] if tag.startswith("seen.")], crumbs


def run(jms, handler, bodies, **settings):
    worker = Worker(history="memory:")
    worker.trigger("orders", name="book", **settings)(handler)
    ids = [jms.send("orders", body) for body in bodies]
    jms.run(worker)
    jms.settled()
    return ids


def fail(body: str):
    mark(body)
    if body != "good":
        raise KeyError(body)


async def fail_async(body: str):
    fail(body)


@pytest.mark.parametrize("handler", [fail, fail_async])
def test_event_has_only_what_its_own_handler_set(jms, events, handler):
    ids = run(jms, handler, ["ada", "good", "anonymous"])
    assert list(map(marks, events)) == [("ada", ["ada"], ["ada"]), (None, ["anonymous"], ["anonymous"])]
    assert {"service": "billing", "jmsclient.trigger": "book", "jmsclient.message_id": ids[2]}.items() <= events[1]["tags"].items()
    assert ids[0] not in str(events[1]["breadcrumbs"])
    assert events[0]["contexts"]["trace"]["trace_id"] != events[1]["contexts"]["trace"]["trace_id"]


@pytest.mark.parametrize("is_async", [False, True])
def test_concurrent_handlers_do_not_share_a_scope(jms, events, is_async):
    threads, tasks = threading.Barrier(2), asyncio.Barrier(2)

    def plain(body: str):
        mark(body)
        threads.wait(TIMEOUT)
        raise KeyError(body)

    async def on_loop(body: str):
        mark(body)
        await tasks.wait()
        raise KeyError(body)

    run(jms, on_loop if is_async else plain, ["ada", "bob"], concurrency=2)
    assert sorted(map(marks, events)) == [("ada", ["ada"], ["ada"]), ("bob", ["bob"], ["bob"])]


def test_only_the_last_attempt_is_reported(jms, events):
    def book(delivery: Delivery):
        mark(f"run{delivery.attempt}")
        raise TransientError("busy")

    run(jms, book, ["ada"], retry=Retry(2))
    assert list(map(marks, events)) == [("run3", ["run3"], ["run3"])]


def test_failure_that_suspends_the_trigger_is_reported(jms, events):
    worker = Worker(history="memory:")

    @worker.trigger("orders", name="book", retry=Retry(0), on_retry_failure="suspend")
    def book(body: str):
        mark(body)
        raise TransientError("busy")

    jms.run(worker)
    jms.send("orders", "ada")
    wait_until(lambda: worker.triggers["book"].state == "suspended")
    worker.stop()  # a log line that follows the end of Sentry's client would start one of its threads for good
    assert list(map(marks, events)) == [("ada", ["ada"], ["ada"])]


@pytest.mark.parametrize(("raises", "count"), [(True, 1), (False, 2)])
def test_batch_gives_one_event_for_each_error(jms, events, raises, count):
    def book(deliveries: list[Delivery]):
        mark(f"batch{len(deliveries)}")
        if raises:
            raise KeyError("all")
        for delivery in deliveries[1:]:
            delivery.fail(KeyError("one"))

    ids = run(jms, book, ["a", "b", "c"], batch=3, batch_wait=5)
    assert list(map(marks, events)) == [("batch3", ["batch3"], ["batch3"])] * count
    assert [event["tags"]["jmsclient.message_id"] for event in events] == (ids[:1] if raises else ids[1:])


def test_error_that_the_handler_has_captured_is_not_repeated(jms, events):
    def book(body: str):
        try:
            fail(body)
        except KeyError:
            sentry_sdk.capture_exception()
            raise

    run(jms, book, ["ada"])
    assert list(map(marks, events)) == [("ada", ["ada"], ["ada"])]


def test_scope_that_middleware_opens_is_reported(jms, events):
    class Isolating(Middleware):
        @contextmanager
        def around_handler(self, call):
            with sentry_sdk.isolation_scope():
                yield

    run(jms, fail, ["ada"], middleware=[Isolating()])
    assert list(map(marks, events)) == [("ada", ["ada"], ["ada"])]


def test_handler_that_times_out_is_reported_with_its_tags(jms, events):
    worker, marked, release = Worker(history="memory:"), threading.Event(), threading.Event()

    @worker.trigger("orders", timeout=20)
    def book(body: str):
        mark(body)
        marked.set()
        release.wait(TIMEOUT)

    jms.run(worker)
    jms.send("orders", "ada")
    assert marked.wait(TIMEOUT)
    jms.clock.advance(21)
    wait_until(lambda: events)
    release.set()
    assert marks(events[0]) == ("ada", ["ada"], ["ada"])


def test_message_that_reaches_no_handler_has_nothing_of_an_earlier_one(jms, events):
    def book(order: dict):
        fail("ada")

    run(jms, book, [{"id": 1}, {}], id_from="body.id")
    assert sorted(map(marks, events), key=str) == [("ada", ["ada"], ["ada"]), (None, [], [])]


def test_worker_in_an_application_does_not_share_a_scope_with_requests(jms, events):
    worker = Worker(history="memory:")
    worker.trigger("orders")(fail_async)

    @asynccontextmanager
    async def lifespan(_):
        async with worker:
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/{name}")
    async def order(name: str):
        with sentry_sdk.isolation_scope():  # as Sentry's ASGI integration does
            mark("visitor")
            await asyncio.to_thread(jms.send, "orders", name)
            await asyncio.to_thread(jms.settled)
            sentry_sdk.capture_message("request")

    jms.isolate(worker)
    with TestClient(app) as client:
        client.post("/anonymous")
    assert list(map(marks, events)) == [(None, ["anonymous"], ["anonymous"]), ("visitor", ["visitor"], ["visitor"])]
