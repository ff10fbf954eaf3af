"""Tests the error properties of dead letters, and a copy that arrives during a retry delay, on the embedded broker (TR-57)."""

from __future__ import annotations

import asyncio
import secrets

import pytest

from jmsclient import Delivery, Message, Retry, TransientError, Worker
from jmsclient.testing import TestBroker
from tests.support.waiting import wait_until

Q = "queue:///orders"
DLQ = "queue:///DLQ"


def test_dead_letter_at_redelivery_limit_has_error_properties() -> None:
    worker = Worker(history="memory:")

    @worker.trigger(Q, on_error="redeliver")
    def book(body: bytes, delivery: Delivery) -> None:
        if delivery.delivery_count == 1:
            raise ValueError("bad iban é\n" + "x" * 5000)
        raise KeyError("k")

    body = bytes(range(256)) * 4096
    url = f"embedded:error-properties-{secrets.token_hex(4)}?redelivery_limit=1"
    with TestBroker(worker, url=url) as broker:
        broker.send(Q, Message(body, properties={"a": 1}, correlation_id="c", reply_to="queue:///answers"))
        dead = broker.receive(DLQ)
        assert dead is not None
        properties = dict(dead.properties)
        assert dead.body == body
        assert (properties["a"], dead.correlation_id, str(dead.reply_to)) == (1, "c", "queue:///answers")
        assert properties["JMS_jmsclient_original_destination"] == Q
        assert properties["JMS_jmsclient_error_type"] == "KeyError"
        assert properties["JMS_jmsclient_error_text"] == "'k'"
        assert properties["JMS_jmsclient_deliveries"] == 2
        assert isinstance(properties["JMS_jmsclient_failed_at"], float)
        assert all(name.replace("_", "a").isalnum() for name in properties)
        # When the requeued message fails again, its error properties are replaced and not duplicated.
        broker.send(Q, Message(body, properties=properties, correlation_id="c"))
        again = broker.receive(DLQ)
        assert again is not None
        assert set(again.properties) - {"JMS_jmsclient_reason"} == set(properties) - {"JMS_jmsclient_reason"}
        assert again.properties["JMS_jmsclient_deliveries"] == 2


def test_error_text_is_truncated_to_one_line() -> None:
    worker = Worker(history="memory:")

    @worker.trigger(Q, on_error="redeliver")
    async def book(body: str) -> None:
        raise ValueError("bad iban é\n" + "x" * 5000)

    with TestBroker(worker, url=f"embedded:error-properties-{secrets.token_hex(4)}?redelivery_limit=1") as broker:
        broker.send(Q, "a")
        dead = broker.receive(DLQ)
        assert dead is not None
        text = str(dead.properties["JMS_jmsclient_error_text"])
    assert text.startswith("bad iban é x")
    assert (len(text), text[-1]) == (500, "…")


@pytest.mark.rule("TR-57")
def test_copy_waits_while_the_original_is_retried_and_is_then_a_duplicate() -> None:
    attempts: list[int] = []
    worker = Worker(history="memory:")

    @worker.trigger(Q, concurrency=2, retry=Retry(1, first=0.3, factor=1), lease=1.0)
    async def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        await asyncio.sleep(0)
        if delivery.attempt == 1:
            raise TransientError("busy")

    with TestBroker(worker) as broker:
        counters = worker.triggers[Q].pipeline.counters
        broker.send(Q, "a", properties={"uuid": "1"})
        wait_until(lambda: counters.retrying == 1)
        broker.send(Q, "a", properties={"uuid": "1"})
        wait_until(lambda: counters.in_progress == 1)
        wait_until(lambda: counters.duplicate == 1)
        wait_until(lambda: broker.messages(Q) == [])
    assert attempts == [1, 2]
