"""Drops the packets between a host and its history. `test_partitions.py` runs these cases."""

import socket
import time
from contextlib import suppress
from uuid import uuid4

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import HistoryTransaction, RedisHistory, open_history
from jmsclient.history.sql.drivers import run
from jmsclient.system import tcp
from jmsclient.testing import ScriptedBackend
from tests.support.certificates import issue
from tests.support.environment import free_port
from tests.support.hosts import Host, set_up_network
from tests.support.servers.mariadb import MariadbServer, mariadb_program
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.servers.redis import RedisServer
from tests.support.servers.redis_cluster import cluster, cluster_url  # noqa: F401  a fixture
from tests.support.servers.redis_sentinel import SentinelGroup
from tests.support.waiting import wait_until

ORDERS = "queue:///orders"
FIRST_PROBE_DELAY = 1.0
"""The seconds after which a trigger tries its history again, and releases an unconfirmed claim."""


@pytest.fixture(scope="session", autouse=True)
def _network():
    set_up_network()


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("servers")
    issue("redis", issue("ca").write(folder / "ca"), ["127.0.0.1"]).write(folder / "redis")
    files = ("--tls-cert-file", str(folder / "redis.pem"), "--tls-key-file", str(folder / "redis.key"))
    port = free_port()
    servers = {
        "redis": RedisServer(folder),
        "tls": RedisServer(folder, "--port", "0", "--tls-port", str(port), "--tls-auth-clients", "no", *files, port=port),
        "sentinel": SentinelGroup(folder, sentinels=1),
        "postgresql": PostgresqlServer(postgresql_programs()),
        "mariadb": MariadbServer(mariadb_program()),
    }
    servers["sentinel"].start()
    yield servers
    for server in servers.values():
        server.stop()


@pytest.fixture(scope="module")
def urls(servers, cluster):  # noqa: F811
    tls = f"rediss://127.0.0.1:{servers['tls'].port}?ssl_ca_certs={servers['tls'].folder.parent / 'ca.pem'}"
    return {name: server.url for name, server in servers.items()} | {"tls": tls, "cluster": cluster_url(cluster)}


@pytest.fixture
def host(urls):
    """Run the test on a new host."""
    host = Host()
    with host.entered():
        yield host


@pytest.fixture
def history(host, urls, store):
    with open_history(urls[store], namespace=uuid4().hex) as history:
        wait_until(lambda: responds(history))
        history.trust([ORDERS])
        yield history


def responds(history):
    with suppress(HistoryUnavailableError):
        return history.claim(ORDERS, uuid4().hex).claimed
    return False


def claim_arrives_late(host, history):
    wait_until(lambda: responds(history))
    with host.cut_off():
        with pytest.raises(HistoryUnavailableError):
            history.claim(ORDERS, "late")
        time.sleep(FIRST_PROBE_DELAY)
    wait_until(lambda: not host.connections("fin-wait-1"))  # the kernel has delivered or discarded the data of closed sockets
    wait_until(lambda: responds(history))
    return history.lookup(ORDERS, "late") is not None


@pytest.mark.parametrize("store", ["redis", "tls", "sentinel", "cluster", "postgresql", "mariadb"])
def test_claim_that_has_timed_out_does_not_arrive_later(host, history):
    assert not claim_arrives_late(host, history)


@pytest.mark.parametrize("has_options", [True, False])
def test_own_client_needs_the_documented_options(host, servers, has_options):
    options = {"socket_keepalive": True, "socket_keepalive_options": {socket.TCP_USER_TIMEOUT: 2000}} if has_options else {}
    client = redis.Redis("127.0.0.1", servers["redis"].port, socket_timeout=2, retry=Retry(NoBackoff(), 0), **options)
    with RedisHistory(client, namespace=uuid4().hex) as history:
        assert claim_arrives_late(host, history) is not has_options


@pytest.mark.parametrize("store", ["redis", "tls", "sentinel", "cluster"])
def test_idle_connection_that_the_kernel_has_ended_fails_no_claim(host, urls, store, monkeypatch):
    monkeypatch.setattr(tcp, "KEEPALIVE_IDLE", 1)
    monkeypatch.setattr(tcp, "KEEPALIVE_INTERVAL", 1)
    with open_history(urls[store], namespace=uuid4().hex) as history:
        wait_until(lambda: responds(history))
        assert host.connections("established")
        with host.cut_off():
            wait_until(lambda: not host.connections("established"))
        assert history.claim(ORDERS, "1").claimed


def stall_during_orders(host, history, book):
    """Cut the host off for five seconds while it handles orders. Return them once all are acknowledged."""
    orders = [f"{number:02}" for number in range(20)]
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=history)
        worker.trigger(ORDERS, lease=10)(book)
        backend.deliver(ORDERS, orders[:10])
        with worker:
            wait_until(lambda: len(backend.settlements) >= 10)
            with host.cut_off():
                backend.deliver(ORDERS, orders[10:])
                time.sleep(5)
            wait_until(lambda: not backend.waiting(ORDERS) and not backend.unsettled(ORDERS))
    return orders


@pytest.mark.parametrize("store", ["redis"])
def test_orders_run_once_and_in_order_through_a_stall(host, history):
    booked = []

    def book(order: str) -> None:
        booked.append(order)

    assert stall_during_orders(host, history, book) == booked
    assert history.in_doubt() == []


@pytest.mark.parametrize("store", ["postgresql", "mariadb"])
def test_transactions_commit_once_through_a_stall(host, history, servers, store):
    """Such a handler's claim is sent with its COMMIT, so it can arrive late. The worker then takes it over."""
    servers[store].execute("CREATE TABLE orders (name VARCHAR(9))")

    def book(order: str, transaction: HistoryTransaction) -> None:
        run(transaction.connection, "INSERT INTO orders VALUES (?)", (order,))

    orders = stall_during_orders(host, history, book)
    assert servers[store].execute("SELECT name FROM orders ORDER BY name") == [(order,) for order in orders]
    assert history.in_doubt() == []
