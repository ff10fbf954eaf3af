"""Tests the service from the request to the handlers, without a broker."""

from collections.abc import Iterator

import pytest
from billing import PAYMENT_TERM, app, worker
from fastapi.testclient import TestClient

from jmsclient.testing import Jms


@pytest.fixture
def client(jms: Jms) -> Iterator[TestClient]:
    jms.isolate(worker)
    with TestClient(app) as client:
        yield client


def test_repeated_order_gets_one_invoice(client: TestClient, jms: Jms) -> None:
    for _ in range(2):
        client.post("/orders", json={"id": 17, "cents": 950})
    jms.settled()
    assert client.get("/orders/17/invoices").json() == [{"cents": 950, "due": False}]


def test_refused_order_sends_nothing(client: TestClient, jms: Jms) -> None:
    assert client.post("/orders", json={"id": 17, "cents": 999_999}).status_code == 402
    assert jms.sent("orders") == []


def test_invoice_falls_due(client: TestClient, jms: Jms) -> None:
    client.post("/orders", json={"id": 17, "cents": 950})
    jms.settled()
    jms.clock.advance(PAYMENT_TERM)
    jms.settled()
    assert client.get("/orders/17/invoices").json() == [{"cents": 950, "due": True}]
