"""Tests a worker on WildFly through remote JNDI, and on the Qpid JMS client, which prefetches."""

import signal
from contextlib import contextmanager

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import QpidJms
from tests.support.brokers.wildfly import WildFly

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

# Starting Java and a client takes most of the time, so one process runs all commands.
OPERATOR = """
import contextlib, io, pathlib, time
from jmsclient.cli.main import main
def cli(*arguments):
    with contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO(), write_through=True)) as output:
        assert main(arguments) == 0
    return " ".join(output.buffer.getvalue().decode().split())

orders = ["bad", *map(str, range(40)), *map(str, range(5))]
session.create_producer(QUEUE).send_many(jmsclient.Message(order, properties={"uuid": order}) for order in orders)
failed, deadline = ("--queue", os.environ["FAILED"]), time.monotonic() + 120
while "ValueError" not in cli("dead-letters", "list", *failed):
    assert time.monotonic() < deadline
    time.sleep(0.2)
pathlib.Path("fixed").touch()
cli("dead-letters", "retry", "--all", *failed)
"""
PROBE_PREFETCH = """
from jmsclient_jvm import probe
probe._CHECKS = [check for check in probe._CHECKS if check[0] == "no_prefetch"]
assert "held 0 of 2" in cli("probe", "--queue", "probed")
os.environ["JMSCLIENT_URL"] += "&set.prefetchPolicy.queuePrefetch=100"
assert "add set.prefetchPolicy.queuePrefetch=0" in cli("probe", "--queue", "probed")
"""


@pytest.mark.parametrize(
    ("kind", "queue"), [(WildFly, "queue:///jms/orders?jndi=true"), (QpidJms, "orders")], ids=["wildfly", "qpid"]
)
def test_worker_drops_duplicates_and_retries_a_dead_letter(kind, queue, tmp_path, tmp_path_factory):
    orders, failed = [str(number) for number in range(40)], queue.replace("orders", "orders_failed")
    with contextmanager(started)(kind, tmp_path_factory) as server, Deployment(server.url, tmp_path, queue, FAILED=failed) as shop:
        worker = shop.start_worker("--history", "sqlite:history.db")
        shop.script(OPERATOR + (PROBE_PREFETCH if kind is QpidJms else ""))
        shop.wait_for(lambda: len(shop.done()) > len(orders))
        shop.stop(worker, signal.SIGTERM)
        assert sorted(shop.done()) == sorted([*orders, "bad"])
