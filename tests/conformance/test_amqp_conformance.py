"""Runs the transport conformance suite on real AMQP brokers."""

from __future__ import annotations

from itertools import count
from uuid import uuid4

import pytest

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.wire import WireDetails
from jmsclient.testing.conformance import ConformanceSuite, Harness
from jmsclient.transport.contract import Transport, TransportListener
from jmsclient.transport.registry import find_backend, parse_url
from tests.support.amqp.faults import cut
from tests.support.conformance import connect_to_closed_port, needs_client_id, send_content

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
_numbers = count()
# A message with the content type of text, and a data section that is not UTF-8.
MALFORMED = b"\x00Ss\xc0\x21\x07@@@@@@\xa3\x18text/plain;charset=utf-8\x00Su\xa0\x01\xff"


class AmqpHarness(Harness):
    def __init__(self, url: str, error_destination: Destination | None) -> None:
        self.url = url
        self._error_destination = error_destination

    def connect(self, listener: TransportListener) -> Transport:
        endpoint = parse_url(self.url, client_id=uuid4().hex if self.has_client_id else None)
        return find_backend(endpoint.scheme).connect(endpoint, listener, deadline=endpoint.clock.deadline(self.wait_timeout))

    def connect_unreachable(self, listener):
        return connect_to_closed_port(self.url, listener)

    def send_malformed(self, queue):
        wire = WireDetails(original=MALFORMED)
        send_content(self, queue, PlainContent(kind=MessageKind.BYTES, body=b"\xff", message_id="ID:malformed", wire=wire))

    def lose_link(self, transport: Transport) -> None:
        cut(transport)

    def topic(self) -> Topic:
        """Return a topic that also exists on brokers that do not create topics on demand."""
        return Topic(f"topic.{next(_numbers) % 20}")

    def error_destination(self, queue: Destination) -> Destination | None:
        return self._error_destination


class ClassicHarness(AmqpHarness):
    def send_malformed(self, queue):
        raise NotImplementedError("ActiveMQ Classic converts a malformed body into a readable one")


@pytest.fixture(autouse=True)
def client_ids(check, monkeypatch):
    monkeypatch.setattr(AmqpHarness, "has_client_id", needs_client_id(check))


@pytest.mark.full
class TestBrokerJ(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _broker(self, broker_j_url: str) -> None:
        self.url = broker_j_url

    def make_harness(self) -> Harness:
        return AmqpHarness(self.url, None)


class TestClassic(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _broker(self, classic_url: str) -> None:
        self.url = classic_url

    def make_harness(self) -> Harness:
        return ClassicHarness(self.url, Queue("ActiveMQ.DLQ"))


@pytest.mark.full
class TestRabbitMQ(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _broker(self, rabbitmq_url: str) -> None:
        self.url = rabbitmq_url

    def make_harness(self) -> Harness:
        return AmqpHarness(self.url, None)


class TestRabbitMQ4(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _broker(self, rabbitmq4_url: str) -> None:
        self.url = rabbitmq4_url

    def make_harness(self) -> Harness:
        return AmqpHarness(self.url, Queue("DLQ"))


class TestArtemis(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _broker(self, artemis_url: str) -> None:
        self.url = artemis_url

    def make_harness(self) -> Harness:
        return AmqpHarness(self.url, Queue("DLQ"))
