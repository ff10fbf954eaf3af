"""A failed call's variables are freed once its message is settled, without the cycle collector. Its traceback stays whole."""

import gc
import logging
import traceback
import weakref
from contextlib import contextmanager

import pytest

from jmsclient import Delivery, InDoubtError, Message, Middleware, Retry, Status, TransientError, Worker
from jmsclient.history import open_history
from jmsclient.testing import TestBroker
from tests.support.waiting import TIMEOUT, wait_until

COUNT = 12
STILL_IN_USE = 2
"""The worker's threads may still refer to their last job."""


class Document:
    pass


class Timing(Middleware):
    @contextmanager
    def around_handler(self, call):
        yield


class Converter:
    """Handlers and a resolver that fail while a variable holds a `Document`."""

    def __init__(self):
        self.documents = weakref.WeakSet()
        self.calls = 0

    def convert(self, error=ValueError):
        document = Document()
        self.documents.add(document)
        self.calls += 1
        raise error("cannot convert")

    def plain(self, scan: Message):
        self.convert()

    async def awaited(self, scan: str):
        self.convert()

    def batch(self, scans: list[str]):
        self.convert()

    def retried(self, delivery: Delivery):
        if delivery.attempt == 1:
            self.convert(TransientError)

    def doubtful(self, delivery: Delivery):
        self.convert(InDoubtError)

    def resolver(self, request) -> Status:
        self.convert()


@pytest.fixture
def without_collector():
    gc.disable()
    logging.disable()  # pytest keeps each log record, and with it the error
    yield
    logging.disable(logging.NOTSET)
    gc.enable()


@pytest.mark.parametrize(
    ("function", "settings"),
    [
        ("plain", {}),
        ("plain", {"concurrency": 2}),
        ("plain", {"middleware": [Middleware(), Timing()]}),
        ("plain", {"timeout": TIMEOUT}),
        ("plain", {"transacted": True}),
        ("awaited", {}),
        ("awaited", {"middleware": [Timing()], "timeout": TIMEOUT}),
        ("batch", {"batch": 2}),
        ("retried", {"retry": Retry(1, first=0.001)}),
        ("doubtful", {}),
        ("resolver", {}),
    ],
)
@pytest.mark.slow_except(3)
def test_variables_of_failed_calls_are_freed(without_collector, function, settings):
    converter = Converter()
    handler = getattr(converter, function)
    with TestBroker() as broker, open_history("memory:") as history:
        for number in map(str, range(COUNT)):
            broker.send("queue:///scans", Message("scan", properties={"uuid": number}))
            if function == "resolver":
                history.claim("convert", number, source="uuid", lease=0.0)
        if function == "resolver":
            handler, settings = lambda: None, {"resolver": handler}
        worker = Worker(broker.url, history=history)
        worker.trigger("scans", name="convert", error_destination="errors", **settings)(handler)
        with worker:
            wait_until(lambda: converter.calls >= COUNT // settings.get("batch", 1))
            wait_until(lambda: len(converter.documents) <= STILL_IN_USE, message=lambda: f"{len(converter.documents)} are left")


def test_logged_traceback_keeps_its_frames_and_variables(caplog):
    converter = Converter()
    with TestBroker() as broker:
        broker.send("queue:///scans", Message("scan"))
        worker = Worker(broker.url)
        worker.trigger("scans", error_destination="errors")(converter.plain)
        with worker:
            wait_until(lambda: broker.messages("queue:///errors"))
    (error,) = [record.exc_info[1] for record in caplog.records if record.exc_info]
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    assert isinstance(frame.f_locals["document"], Document)
