"""Tests on every real broker that clock skew does not affect time to live or delivery delay (RA-11, IF-3)."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable

import pytest

import jmsclient
from jmsclient import Connection
from jmsclient.clock import SystemClock
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.transport.registry import parse_url
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker

HOUR = 3600.0


class WrongClock(SystemClock):
    """A clock whose wall time is `ahead` seconds fast."""

    def __init__(self, ahead: float) -> None:
        self._ahead = ahead

    def wall(self) -> float:
        return super().wall() + self._ahead


@pytest.fixture
def connect_ahead(url: str) -> Callable[[float], Connection]:
    """A function that opens a connection whose wall clock is the given number of seconds fast."""

    def connect(ahead: float) -> Connection:
        endpoint = parse_url(url, clock=WrongClock(ahead))
        return connect_to(endpoint, start=True, request_timeout=TIMEOUT, options=ConnectionOptions())

    return connect


@pytest.mark.rule("RA-11")
@pytest.mark.parametrize("sender", [-HOUR, 0.0, HOUR], ids=["sender behind", "sender right", "sender ahead"])
@pytest.mark.parametrize("receiver", [-HOUR, 0.0, HOUR], ids=["receiver behind", "receiver right", "receiver ahead"])
def test_time_to_live_is_unaffected_by_clock_skew(
    connect_ahead: Callable[[float], Connection], sender: float, receiver: float
) -> None:
    queue = f"queue:///live.{secrets.token_hex(6)}"
    with connect_ahead(sender) as sending, connect_ahead(receiver) as receiving:
        producer = sending.create_session().create_producer(queue)
        producer.send("dead", time_to_live=0.1)
        producer.send("alive", time_to_live=60.0)
        time.sleep(0.3)  # lets the first message expire
        message = receiving.create_session().create_consumer(queue).receive(TIMEOUT)
        now = time.time() + receiver
        assert message is not None
        assert message.body == "alive"
        assert message.expiration is not None
        assert now + 30.0 < message.expiration <= now + 60.0


@pytest.mark.rule("IF-30")
@pytest.mark.parametrize("sender", [-HOUR, HOUR], ids=["sender behind", "sender ahead"])
def test_delivery_delay_is_unaffected_by_clock_skew(connect_ahead: Callable[[float], Connection], sender: float) -> None:
    queue = f"queue:///live.{secrets.token_hex(6)}"
    with connect_ahead(sender) as sending:
        session = sending.create_session()
        if not sending.capabilities.delayed_delivery:
            with pytest.raises(jmsclient.UnsupportedFeatureError, match="delayed delivery"):
                session.create_producer(queue, delivery_delay=1.0)
            return
        start = time.monotonic()
        session.create_producer(queue).send("later", delivery_delay=0.7)
        message = session.create_consumer(queue).receive(TIMEOUT)
        assert time.monotonic() - start >= 0.7
        assert message is not None
        assert message.timestamp is not None
        assert message.delivery_time == pytest.approx(message.timestamp + 0.7, abs=0.002)


@pytest.mark.rule("RA-11")
def test_time_on_queue_does_not_extend_expiration(connect_ahead: Callable[[float], Connection]) -> None:
    queue = f"queue:///live.{secrets.token_hex(6)}"
    with connect_ahead(0.0) as connection:
        session = connection.create_session()
        session.create_producer(queue).send("x", time_to_live=60.0)
        sent = time.time()
        time.sleep(1.5)  # only some brokers subtract this wait from the time to live
        message = session.create_consumer(queue).receive(TIMEOUT)
        assert message is not None
        assert message.expiration == pytest.approx(sent + 60.0, abs=0.7)
