"""A worker on an application server through remote JNDI, and on a client that prefetches."""

import signal
from contextlib import contextmanager

import pytest

from ..brokers.fixtures import started
from ..brokers.jms_providers import QpidJms
from ..brokers.wildfly import WildFly
from .deployment import Deployment

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("kind", "queue"), [(WildFly, "queue:///jms/orders?jndi=true"), (QpidJms, "orders")], ids=["wildfly", "qpid"]
)
def test_a_worker_drops_duplicates_and_retries_a_dead_letter(kind, queue, tmp_path, tmp_path_factory):
    orders, failed = [str(number) for number in range(40)], queue.replace("orders", "orders_failed")
    with contextmanager(started)(kind, tmp_path_factory) as server, Deployment(server.url, tmp_path, queue, FAILED=failed) as shop:
        shop.send_orders(["bad", *orders, *orders[:5]])
        worker = shop.start_worker("--history", "sqlite:history.db")
        shop.wait_for(lambda: len(shop.done()) >= len(orders))
        shop.wait_for(lambda: "ValueError" in shop.cli("dead-letters", "list", "--queue", failed))
        (shop.folder / "fixed").touch()
        shop.cli("dead-letters", "retry", "--all", "--queue", failed)
        shop.wait_for(lambda: "bad" in shop.done())
        shop.stop(worker, signal.SIGTERM)
        assert sorted(shop.done()) == sorted([*orders, "bad"])
        if kind is QpidJms:
            assert "held 0 of 2" in shop.cli("probe", "--queue", "probed")
            shop.environment["JMSCLIENT_URL"] += "&set.prefetchPolicy.queuePrefetch=100"
            assert "add set.prefetchPolicy.queuePrefetch=0" in " ".join(shop.cli("probe", "--queue", "probed").split())
