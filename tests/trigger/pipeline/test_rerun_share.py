"""The worker's own reruns leave handlers to the received messages."""

import threading

import pytest

from jmsclient import Delivery, Done, Retry, TransientError
from jmsclient.history.authors import RERUN
from jmsclient.testing import TestBroker
from tests.support.payments import DurableHistory
from tests.support.shipping import Shipping
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-88")
PARKED = [f"{customer}1" for customer in "abcdefgh"]
RECEIVED = [f"{customer}1" for customer in "stuvwxyz"]


class SlowLookups(Shipping):
    """Each lookup lasts until it gets one of the `permits`. `calls` lists the lookups too, as `?`."""

    def __init__(self, broker, history):
        super().__init__(broker, history)
        self.permits = threading.Semaphore(0)

    def find(self, parcel):
        self.calls.append("?")
        self.permits.acquire(timeout=TIMEOUT)
        return Done(parcel)


@pytest.fixture
def shipping():
    with TestBroker() as broker:
        shipping = SlowLookups(broker, DurableHistory())
        shipping.script = {parcel: ["late"] for parcel in PARKED}
        shipping.send(*PARKED)
        with shipping.worker(lookup=False, order_by="customer"):
            shipping.until(lambda: len(shipping.parked()) == len(PARKED))
        shipping.calls.clear()
        yield shipping


def decide_reruns(shipping):
    for parcel in PARKED:
        shipping.history.decide("ship", parcel, "new", RERUN)


@pytest.mark.parametrize("settings", [{}, {"order_by": "customer"}], ids=str)
def test_reruns_take_half_of_the_handlers_while_messages_wait(shipping, settings):
    end = threading.Event()
    shipping.script = {parcel: [end] for parcel in RECEIVED}
    shipping.send(*RECEIVED)
    decide_reruns(shipping)
    with shipping.worker(concurrency=4, **settings):
        try:
            shipping.until(lambda: len(shipping.calls) == 4)
            assert shipping.calls.count("?") == 2
            end.set()
            shipping.until(lambda: sorted(shipping.finished) == RECEIVED)
        finally:
            end.set()
            shipping.permits.release(len(PARKED))
        shipping.until_finished(len(PARKED + RECEIVED))


def test_reruns_take_every_handler_of_an_idle_trigger(shipping, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.rerun_share.QUIET_TIME", 0.0)
    decide_reruns(shipping)
    with shipping.worker(concurrency=4):
        shipping.until(lambda: len(shipping.calls) == 4)
        shipping.permits.release(len(PARKED))
        shipping.until_finished(len(PARKED))


def test_reruns_do_not_take_a_gap_between_messages_for_an_empty_queue(shipping, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.rerun_share.QUIET_TIME", 2 * TIMEOUT)
    shipping.send(RECEIVED[0])
    decide_reruns(shipping)
    with shipping.worker(concurrency=4):
        try:
            for count, parcel in enumerate(RECEIVED[1:], 1):
                shipping.until(lambda count=count: len(shipping.finished) == count)
                shipping.send(parcel)
            shipping.until(lambda: shipping.finished == RECEIVED and "?" in shipping.calls)
            assert shipping.calls.count("?") <= 2
        finally:
            shipping.permits.release(len(PARKED))
        shipping.until_finished(len(PARKED + RECEIVED))


def test_reruns_that_wait_for_a_retry_leave_their_share_to_others(shipping, monkeypatch):
    def ship_and_fail(parcel: str, delivery: Delivery):
        ship(parcel, delivery)
        raise TransientError

    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.01)
    ship = shipping.handler()
    shipping.permits.release(len(PARKED))
    decide_reruns(shipping)
    with shipping.worker(ship_and_fail, concurrency=2, retry=Retry(1, first=3600, ceiling=3600)):
        shipping.until(lambda: sorted(shipping.finished) == PARKED)


def test_single_handler_takes_reruns_and_received_messages_in_turns(shipping):
    decide_reruns(shipping)
    with shipping.worker():
        intake = shipping.trigger.pipelines[0]._parts.intake
        shipping.until(lambda: shipping.calls)
        shipping.send(*RECEIVED[:3])
        for lookups in (1, 2, 3):
            shipping.until(lambda lookups=lookups: shipping.calls.count("?") == lookups and intake.buffered)
            shipping.permits.release()
        shipping.permits.release(len(PARKED))
        shipping.until_finished(len(PARKED) + 3)
    assert [call == "?" for call in shipping.calls[:7]] == [True, False] * 3 + [True]
