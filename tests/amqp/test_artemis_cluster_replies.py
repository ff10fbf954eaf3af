"""A reply reaches a caller that listens on another node of an Artemis cluster, whichever kind the worker takes its address for."""

import secrets

import pytest

from jmsclient import Delivery, Queue, Topic, Worker, connect
from tests.support.brokers.artemis_cluster import MARKERS, ArtemisCluster
from tests.support.brokers.fixtures import started
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(300), pytest.mark.rule("IF-26")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    yield from started(ArtemisCluster, tmp_path_factory)


def announce_consumers(session, other_node):
    """Wait until the other node knows the session's consumers. It learns of them in order, so a new one serves as a marker."""
    marker = secrets.token_hex(4)

    def is_forwarded():
        other_node.send(MARKERS, "", properties={"marker": marker})
        return markers.receive(0.02) is not None

    with session.create_consumer(MARKERS, selector=f"marker = '{marker}'") as markers:
        wait_until(is_forwarded)


@pytest.mark.parametrize("assumed", [Queue, Topic])
@pytest.mark.parametrize("actual", [Queue, Topic])
def test_reply_reaches_a_named_caller_on_the_other_node(cluster, assumed, actual):
    worker_url, caller_url = (node.administrator_url for node in cluster.nodes)
    name = f"replies{secrets.token_hex(4)}"

    def quote(article: str, delivery: Delivery):
        delivery.reply(f"price of {article}")

    with connect(worker_url) as requests, connect(caller_url) as caller, caller.create_session() as session:
        replies = session.create_consumer(actual(name))
        announce_consumers(session, requests)
        for article in ("tea", "milk"):  # the second worker finds the address that the first has created
            worker = Worker(worker_url, history=None)
            worker.trigger(f"requests.{name}")(quote)
            with worker:
                requests.send(f"requests.{name}", article, reply_to=assumed(name))
                assert replies.receive(TIMEOUT).text == f"price of {article}"
