"""Fixtures for the outbox tests: an embedded broker, a SQLite database and an outbox."""

import sqlite3
from contextlib import closing
from uuid import uuid4

import pytest

from jmsclient import connect
from jmsclient.outbox import Outbox
from tests.support.history import (
    history,  # noqa: F401
)


@pytest.fixture
def url():
    return f"embedded:{uuid4().hex}"


@pytest.fixture
def broker(url):
    with connect(url) as connection:
        yield connection


@pytest.fixture
def receive(broker):
    def receive(queue, count):
        with broker.create_session() as session:
            consumer = session.create_consumer(queue)
            messages = [consumer.receive(20) for _ in range(count)]
            assert None not in messages
            assert consumer.receive(0) is None
            return messages

    return receive


@pytest.fixture
def database_url(tmp_path):
    return f"sqlite:{tmp_path / 'shop.db'}"


@pytest.fixture
def outbox(database_url):
    with Outbox(database_url) as opened:
        opened.create_tables()
        yield opened


@pytest.fixture
def database(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        yield connection
