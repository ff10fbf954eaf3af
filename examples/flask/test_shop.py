"""Tests the shop from the request to the handler, without a broker."""

from collections.abc import Iterator

import pytest
from flask.testing import FlaskClient
from models import Invoice, engine
from shop import app, worker
from sqlalchemy import select
from sqlalchemy.orm import Session

from jmsclient.testing import Jms


@pytest.fixture
def client(jms: Jms) -> Iterator[FlaskClient]:
    jms.isolate(worker)  # keeps the history and the outbox in the test database
    jms.run(worker)
    yield app.test_client()
    jms.stop(worker)


def test_an_order_gets_one_invoice(client: FlaskClient, jms: Jms) -> None:
    assert client.post("/orders", json={"cents": 950}).status_code == 201
    jms.settled()
    with Session(engine) as session:
        assert session.scalars(select(Invoice.cents)).all() == [950]


def test_a_refused_order_sends_nothing(client: FlaskClient, jms: Jms) -> None:
    assert client.post("/orders", json={"cents": 999_999}).status_code == 422
    assert jms.sent("orders") == []
