"""Tests when a batch of sends waits for the handlers that the previous batch has freed.

The send queue runs on a manual clock, which moves only while a batch is sent. So a batch that waits does not start by itself.
"""

import threading
import time
from contextlib import ExitStack
from functools import partial
from queue import SimpleQueue

import pytest

from jmsclient import Delivery, Worker, connect, errors
from jmsclient.testing import ManualClock
from jmsclient.trigger.sending import publisher
from jmsclient.trigger.sending.gathering import MAX_WAIT, Gathering
from jmsclient.trigger.sending.send_queue import SendQueue
from tests.support.waiting import wait_until

BATCH_TIME = 0.02


class Rig:
    """Runs a trigger one step at a time. An order such as `1 out audit` sends its name, 1, to the queues `out` and `audit`."""

    def __init__(self):
        self.clock = ManualClock(monotonic=time.monotonic() + 3600)  # so that the sends' deadlines do not pass
        self.submitted = threading.Semaphore(0)
        self.results = SimpleQueue()
        self._batches = SimpleQueue()

    def send(self, destination, contents, deadline, terms):
        self._batches.put(" ".join(content.body() for content in contents))
        seconds, error = self.results.get(timeout=30)  # outlasts `next_batch`, because a failed send ends a wait
        self.clock.advance(seconds)
        if error:
            raise error

    def start(self, resources, url, deliver, join=None, **settings):
        self._deliver = deliver
        self.worker = Worker(url)

        declare = partial(self.worker.join, join, "or", "key") if join else partial(self.worker.trigger, "orders")

        @declare(error_destination="DLQ", **settings)
        def forward(text: str, delivery: Delivery):
            name, *queues = text.split()
            for queue in queues or ["out"]:
                delivery.send(queue, name)

        resources.enter_context(self.worker)
        resources.callback(self.confirm, times=10)

    def order(self, *texts):
        for text in texts:
            self._deliver(text)
            assert self.submitted.acquire(timeout=10)

    def confirm(self, seconds=BATCH_TIME, times=1):
        for _ in range(times):
            self.results.put((seconds, None))

    def next_batch(self):
        return self._batches.get(timeout=10)

    def assert_waits(self):
        wait_until(lambda: self.clock.waiters)
        assert self._batches.empty()

    def alternate(self):
        """Have two quick handlers miss each other's batches, until order 2 is being sent and order 3 is next."""
        self.order("1")
        assert self.next_batch() == "1"
        self.order("2")
        self.confirm()
        assert self.next_batch() == "2"
        self.order("3")


@pytest.fixture
def start(backend, monkeypatch):
    rig = Rig()

    class SteppedQueue(SendQueue):
        def __init__(self, trigger, clock, resources, check, send, mode):
            super().__init__(trigger, rig.clock, resources, check, rig.send, mode)
            rig.queue = self

        def submit(self, publications, on_done):
            super().submit(publications, on_done)
            rig.submitted.release(len(publications))

    def start_rig(url=backend.url, deliver=lambda text: backend.deliver("orders", [text]), concurrency=2, **settings):
        rig.start(resources, url, deliver, concurrency=concurrency, **settings)
        return rig

    monkeypatch.setattr(publisher, "SendQueue", SteppedQueue)
    with ExitStack() as resources:
        yield start_rig


@pytest.fixture
def waiting(start):
    """Return a rig whose order 3 waits for the handler of order 2."""
    rig = start()
    rig.alternate()
    rig.confirm()
    rig.assert_waits()
    return rig


def test_freed_handlers_join_the_next_batch(waiting):
    waiting.order("4")
    assert waiting.next_batch() == "3 4"
    waiting.confirm()
    waiting.order("5")
    waiting.assert_waits()
    waiting.order("6")
    assert waiting.next_batch() == "5 6"


@pytest.mark.parametrize(("batch_time", "wait"), [(BATCH_TIME, BATCH_TIME), (5.0, MAX_WAIT)])
def test_batch_waits_at_most_as_long_as_the_previous_one_took(start, batch_time, wait):
    rig = start()
    rig.alternate()
    rig.confirm(batch_time)
    rig.assert_waits()
    rig.clock.advance(0.99 * wait)
    time.sleep(0.01)
    rig.assert_waits()
    rig.clock.advance(0.02 * wait)
    assert rig.next_batch() == "3"


def test_batch_does_not_wait_for_handlers_that_were_slow_the_last_time(waiting):
    waiting.clock.advance(2 * BATCH_TIME)
    assert waiting.next_batch() == "3"
    waiting.order("4")
    waiting.confirm()
    assert waiting.next_batch() == "4"


@pytest.mark.parametrize(
    "settings", [{"concurrency": 3}, {"join": ["orders", "returns"]}, {"micro_batch": 2, "history": "memory:"}]
)
def test_light_traffic_never_waits(start, settings):
    rig = start(**settings)
    rig.alternate()
    rig.confirm()
    assert rig.next_batch() == "3"


def test_serial_trigger_never_waits(start):
    rig = start(concurrency=1)
    for name in "1234":
        rig.order(name)
        assert rig.next_batch() == name
        rig.confirm()


def test_single_handler_with_micro_batches_never_waits(start):
    rig = start(concurrency=1, micro_batch=2, history="memory:")
    rig.alternate()
    rig.confirm()
    assert rig.next_batch() == "3"


def test_embedded_broker_never_gathers(start, request):
    url = f"embedded:{request.node.name}"
    with connect(url) as connection:
        rig = start(url, connection.create_session().create_producer("orders").send)
        rig.alternate()
        rig.confirm()
        assert rig.next_batch() == "3"


def test_stop_ends_the_wait(waiting):
    stopping = threading.Thread(target=waiting.worker.stop)
    stopping.start()
    assert waiting.next_batch() == "3"
    waiting.confirm()
    stopping.join()


def test_no_wait_begins_during_a_stop(start):
    rig = start()
    rig.queue.stop_gathering()
    rig.alternate()
    rig.confirm()
    assert rig.next_batch() == "3"


def test_call_for_another_destination_does_not_wait_and_ends_the_wait(waiting):
    waiting.order("4 audit")
    assert {waiting.next_batch(), waiting.next_batch()} == {"3", "4"}


def test_second_destination_of_a_call_never_waits(waiting):
    waiting.order("4 out audit")
    assert waiting.next_batch() == "3 4"
    waiting.confirm()
    assert waiting.next_batch() == "4"
    waiting.order("5")
    assert waiting.next_batch() == "5"


def test_batch_after_a_refusal_never_waits(start):
    rig = start()
    rig.alternate()
    rig.results.put((BATCH_TIME, errors.MessageTooLargeError("2")))
    assert rig.next_batch() == "3"


def test_retries_of_a_refused_batch_never_wait(start):
    rig = start(concurrency=4)
    rig.order("1")
    assert rig.next_batch() == "1"
    rig.order("2", "3", "4")
    rig.confirm()
    assert rig.next_batch() == "2 3 4"
    rig.order("5")
    rig.results.put((BATCH_TIME, errors.MessageTooLargeError("one of them")))
    assert rig.next_batch() == "2"
    rig.confirm()
    assert rig.next_batch() == "3"
    rig.order("6")
    rig.confirm()
    assert rig.next_batch() == "4"


def test_wait_is_for_one_destination_and_a_surplus_call_does_not_renew_it():
    gathering = Gathering(2)
    gathering.on_sent("out", freed=1, waiting=1, began_at=0.0, now=0.02)
    gathering.on_call("out", 0.02)
    gathering.on_sent("out", freed=1, waiting=1, began_at=0.02, now=0.04)
    assert gathering.ends_at("audit") < 0.04 < gathering.ends_at("out")
    for _ in range(2):
        gathering.on_call("out", 0.04)
        assert gathering.ends_at("out") < 0.04
