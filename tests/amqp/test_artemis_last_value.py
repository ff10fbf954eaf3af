"""A graceful stop deletes no value of a last-value queue, and holds back no message of another queue."""

import json
import threading
import uuid

import pytest

from jmsclient import Worker, connect
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-66")]
TRAINS = [str(number) for number in range(12)]


@pytest.mark.parametrize("is_last_value", [True, False])
@pytest.mark.parametrize("settings", [{"concurrency": 2}, {"ordered": False}], ids=str)
def test_stop_returns_every_buffered_message(artemis_url, settings, is_last_value):
    queue, shown, gate = f"q.{uuid.uuid4().hex}", [], threading.Event()
    definition = {"name": queue, "address": queue, "routing-type": "ANYCAST", "auto-create-address": True}
    if is_last_value:
        definition["last-value-key"] = "train"
    worker = Worker(artemis_url)

    @worker.trigger(queue, name="show", prefetch=len(TRAINS), **settings)
    def show(train: str):
        shown.append(train)
        gate.wait(TIMEOUT)

    with connect(artemis_url) as connection:
        connection.administration._control.call("broker", "createQueue", json.dumps(definition))
        for train in TRAINS:
            connection.send(queue, train, properties={"train": train})
        handlers = settings.get("concurrency", 1)
        with worker:
            wait_until(lambda: len(shown) == handlers and worker.triggers["show"].buffer["fetched"] == len(TRAINS))
            consumer = connection.create_session().create_consumer(queue)
            worker.request_stop(2 * TIMEOUT)
            if is_last_value:
                wait_until(lambda: worker.stopping)
                assert consumer.receive(0.2) is None
                gate.set()
            returned = [consumer.receive_body(str, TIMEOUT) for _ in TRAINS[handlers:]]
            gate.set()
    assert sorted(shown + returned, key=str) == sorted(TRAINS)
