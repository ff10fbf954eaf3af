"""Builds workers for each kind of handler."""

import asyncio
import threading
from contextlib import contextmanager

import pytest

from jmsclient import (
    Delivery,
    Middleware,
    Router,
    Worker,
)

KINDS = ["plain", "async", "batch", "async batch"]
each_kind = pytest.mark.parametrize("kind", KINDS)


def worker_of(kind, handle, *, url=None, history="sqlite:replaced-by-the-fixture.db", router=False, **settings):
    """Return a worker whose handler of the given kind calls `handle(delivery)`. An async handler awaits the result if it is a
    coroutine.
    """

    def plain(delivery: Delivery):
        handle(delivery)

    async def awaiting(delivery: Delivery):
        if asyncio.iscoroutine(result := handle(delivery)):
            await result

    def batch(deliveries: list[Delivery]):
        for delivery in deliveries:
            handle(delivery)

    async def async_batch(deliveries: list[Delivery]):
        for delivery in deliveries:
            await awaiting(delivery)

    worker = Worker(url, history=history)
    handler = [plain, awaiting, batch, async_batch][KINDS.index(kind)]
    owner = Router() if router else worker
    owner.trigger("in", name="t", batch=3 if "batch" in kind else 1, **settings)(handler)
    if router:
        worker.include(owner)
    return worker


def echo(delivery):
    delivery.send("out", delivery.message)


def bodies(messages):
    return [message.body for message in messages]


def run(jms, worker, *messages):
    for body in messages:
        jms.send("in", body)
    jms.run(worker)


class Recorder(Middleware):
    def __init__(self, name, log):
        self.name, self.log = name, log

    @contextmanager
    def around_handler(self, call):
        self.log.append((f"{self.name} {call.attempt}", threading.get_ident()))
        try:
            yield
        except Exception as error:
            self.log.append((f"{self.name} saw {error}", threading.get_ident()))
            raise

    @contextmanager
    def around_send(self, outgoing):
        outgoing.message.set_property(self.name, outgoing.destination.name)
        yield


class Using(Middleware):
    def __init__(self, manager):
        self.manager = manager

    def around_handler(self, call):
        return self.manager()


@pytest.fixture
def release():
    event = threading.Event()
    yield event
    event.set()
