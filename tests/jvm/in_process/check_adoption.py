"""A trigger takes over the durable subscription of another program on the provider at JVM_URL."""

import os
import uuid

import pytest

from jmsclient import IllegalStateError, Worker, WorkerOptions, connect
from tests.support.waiting import wait_until

URL = os.environ["JVM_URL"]


@pytest.mark.parametrize("no_local", [False, True])
def test_adopted_subscription_delivers_its_backlog(no_local):
    client_id, topic = f"c{uuid.uuid4().hex}", f"topic:///t{uuid.uuid4().hex}"
    definition = {"selector": "region IS NULL ", "no_local": no_local}
    with connect(URL, client_id=client_id) as connection:
        connection.create_session().create_durable_consumer(topic, "Billing", **definition)
    with connect(URL) as connection:
        connection.create_session().create_producer(topic).send_many(["1", "2"])
    worker, handled = Worker(URL, options=WorkerOptions(client_id=client_id)), []

    @worker.trigger(topic, subscription="Billing", adopt="unshared", **definition)
    def bill(order: str):
        handled.append(order)

    with worker:
        wait_until(lambda: handled == ["1", "2"])


def test_error_for_a_client_id_in_use_says_to_stop_its_user():
    client_id = f"c{uuid.uuid4().hex}"
    with connect(URL, client_id=client_id), pytest.raises(IllegalStateError, match="stop the other user of this client id"):
        connect(URL, client_id=client_id)
