"""Tests that a batch trigger takes a backlog in order, and without a stall, with the short timed receives of Qpid JMS."""

import uuid
from urllib.parse import urlencode, urlsplit

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.artemis import PREEMPTED
from tests.support.brokers.jms_providers import QPID_JMS_CLIENT, fetch

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

BACKLOG = """
from tests.support.waiting import wait_until

booked = []
jmsclient.connect(os.environ["AMQP_URL"]).create_session().create_producer(QUEUE).send_many(map(str, range(400)))
worker = jmsclient.Worker(URL, history="sqlite:history.db")  # with a history, a batch is received on one session

@worker.trigger(QUEUE, batch=20, batch_wait=0.2, prefetch=20)
def book(batch: list[str]):
    booked.extend(batch)

worker.start()
try:
    wait_until(lambda: len(booked) > 380)
finally:
    print(*booked, flush=True)
    os._exit(0)  # Artemis may still ignore the drain after the last message, and a stop would wait for it
"""


@pytest.mark.parametrize(
    ("broker", "prefix"), [("artemis", PREEMPTED), ("classic", "q."), ("broker_j", "q.")], ids=["artemis", "classic", "broker_j"]
)
def test_batch_trigger_takes_a_backlog_in_order(request, tmp_path, broker, prefix):
    """The test's Artemis pauses after each drain of a queue named `preempted.*`, and so ignores a drain that follows at once."""
    amqp_url = request.getfixturevalue(f"{broker}_url")
    credentials, _, address = urlsplit(amqp_url).netloc.rpartition("@")
    parameters = {
        "classpath": fetch(QPID_JMS_CLIENT),
        "factory": "org.apache.qpid.jms.JmsConnectionFactory",
        "set.remoteURI": f"amqp://{address}",
    }
    url = f"jvm://{credentials}@?{urlencode(parameters)}"
    queue = f"{prefix}{uuid.uuid4().hex}"
    with Deployment(url, tmp_path, queue, AMQP_URL=amqp_url) as shop:
        booked = list(map(int, shop.script(BACKLOG).split()))
    assert booked == list(range(len(booked)))
    assert len(booked) > 380  # only the last batch may be missing
