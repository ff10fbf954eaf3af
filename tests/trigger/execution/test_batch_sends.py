"""Tests that the sends of a batch keep their order across a stop, and that a refused send fails only its own message (TR-48)."""

import uuid
from contextlib import ExitStack

import pytest

from jmsclient import Delivery, Worker, connect, errors
from jmsclient.errors import SendError
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.sending.publisher import Publisher
from jmsclient.trigger.sending.send_queue import SendMode
from tests.support.trigger.publishing import (
    FULL,
    unconfirmed,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(120)


def batch_worker(shop, size, **settings):
    return shop.worker("batch", batch=size, batch_wait=30, **settings)


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_sends_parked_by_a_stop_are_later_sent_in_batch_order(shop, monkeypatch, workers):
    monkeypatch.setattr(parked, "POLL_LIMIT", 2)
    monkeypatch.setattr(Publisher, "_mode", lambda _: SendMode.SINGLY)
    shop.fault = FULL
    shop.order(*["bad bad last"] * 12)  # the history lists m10 before m2
    with batch_worker(shop, 12) as worker:
        wait_until(lambda: shop.attempts)
        worker.stop(0)
    shop.fault = None
    with ExitStack() as stack:
        for _ in range(workers):
            stack.enter_context(batch_worker(shop, 12, concurrency=2))
        wait_until(lambda: shop.completed() == 12)
    assert shop.bodies("last") == shop.ran == [f"m{n}" for n in range(12)]
    assert shop.bodies("bad") == [name for name in shop.ran for _ in range(2)]


def test_new_messages_wait_until_the_parked_sends_of_a_batch_are_sent(shop):
    shop.fault = FULL
    shop.order(*["bad"] * 6)
    with batch_worker(shop, 3) as worker:
        wait_until(lambda: shop.attempts)
        worker.stop(0)
    shop.fault = None
    with batch_worker(shop, 3):
        wait_until(lambda: shop.completed() == 6)
    assert shop.bodies("bad") == [f"m{n}" for n in range(6)]


def too_large(*names):
    def fault(contents, send):
        if any(content.body() in names for content in contents):
            raise SendError("refused", unsent=[content.message_id for content in contents]) from errors.MessageTooLargeError(
                "too large"
            )

    return fault


@pytest.mark.parametrize("mode", [SendMode.PIPELINED, SendMode.SINGLY])
@pytest.mark.parametrize("refused", [["m0"], ["m1"], ["m3"], ["m1", "m2"], ["m0", "m1", "m2", "m3"]], ids=str)
@pytest.mark.slow_except(2)
def test_refused_send_fails_only_its_own_message(shop, monkeypatch, mode, refused):
    monkeypatch.setattr(Publisher, "_mode", lambda _: mode)
    shop.fault = too_large(*refused)
    shop.order(*["bad last"] * 4)
    with batch_worker(shop, 4) as worker:
        [trigger] = worker.triggers.values()
        wait_until(lambda: shop.completed() + trigger.counters["parked"] == 4)
        assert sorted(parked.id for parked in trigger.declaration.history.scan_parked()) == refused
    assert shop.ran == ["m0", "m1", "m2", "m3"]
    assert shop.bodies("bad") == shop.bodies("last") == [name for name in shop.ran if name not in refused]


@pytest.mark.parametrize("fault", [too_large("m1"), unconfirmed])
def test_only_message_with_unconfirmed_sends_is_parked(shop, fault):
    shop.fault = fault
    shop.order("first", "first bad", "first")
    with batch_worker(shop, 3):
        wait_until(lambda: shop.completed() == 2 and shop.stored())
    assert (shop.stored(), shop.bodies("DLQ")) == ({"m1": [("bad", "m1")]}, [])


@pytest.mark.parametrize("interruptions", [0, 1])
def test_refused_send_in_transacted_batch_redelivers_other_messages(shop, interruptions):
    timeouts = [errors.RequestTimeoutError("no answer")] * interruptions

    def fault(contents, send):
        if len(contents) == 1 and timeouts:  # time out while the trigger sends messages singly to find the refused message
            raise timeouts.pop()
        too_large("m1")(contents, send)

    shop.fault = fault
    shop.order(*["first bad"] * 3)
    with shop.worker("batch", batch=3, batch_wait=0.05, transacted=True):
        wait_until(lambda: shop.completed() == 3)
    (letter,) = shop.backend.waiting("DLQ")
    assert (letter.properties()["uuid"], letter.properties()["JMS_jmsclient_reason"]) == ("m1", "in_doubt: send_refused")
    assert shop.bodies("first") == shop.bodies("bad") == ["m0", "m2"]


@pytest.mark.real
@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.parametrize("refusing", ["absent", "forbidden"])
def test_send_that_artemis_refuses_fails_only_one_message_of_the_batch(artemis_url, refusing, transacted):
    source, target, failed, bad = (f"{name}.{uuid.uuid4().hex}" for name in ("orders", "invoices", "failed", refusing))
    worker = Worker(artemis_url, history="memory:")

    @worker.trigger(source, name="t", batch=3, batch_wait=0.3, transacted=transacted, error_destination=failed)
    def book(deliveries: list[Delivery]):
        for delivery in deliveries:
            for _ in range(2):
                delivery.send(bad if delivery.message.body == "b" else target, delivery.message.body)

    with connect(artemis_url) as connection:
        session = connection.create_session()
        session.create_producer(source).send_many(["a", "b", "c"])
        with worker:
            wait_until(lambda: worker.triggers["t"].counters["completed"] == 3)
        found = {name: session.create_consumer(name) for name in (target, failed)}
        assert "".join(found[target].receive(30).body for _ in range(4)) == "aacc"
        assert (found[failed].receive(30).body, found[target].receive(0.1)) == ("b", None)
