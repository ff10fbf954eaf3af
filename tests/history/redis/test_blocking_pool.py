"""A Redis history works on a `BlockingConnectionPool` with a single connection."""

import fakeredis
import pytest
import redis

from jmsclient import Message, Worker
from jmsclient.history import RedisHistory
from jmsclient.testing import ScriptedBackend
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until


@pytest.fixture
def client():
    fake = fakeredis.FakeRedis().connection_pool
    server = fake.connection_kwargs["server"]
    return redis.Redis(connection_pool=redis.BlockingConnectionPool(1, 10, fake.connection_class, server=server))


@needs_lua
def test_pool_gets_its_connection_back(client):
    with RedisHistory(client) as history:
        assert history.claim("orders", "17", source="uuid").claimed
        assert client.ping()


@needs_lua
def test_large_batch_needs_no_second_connection(client):
    with ScriptedBackend() as backend, RedisHistory(client) as history:
        backend.deliver("rows", [Message("row") for _ in range(80)])
        worker = Worker(backend.url, history=history)
        worker.trigger("rows", batch=80, batch_wait=20)(lambda: None)
        with worker:
            trigger = worker.triggers["rows"]
            wait_until(lambda: trigger.counters["completed"] == 80 or trigger.counters["store_errors"])
            assert trigger.counters["store_errors"] == 0
