"""A disabled trigger that adopts a subscription leaves the client id to its owner until it is resumed."""

import pytest

from jmsclient import JmsClientError, Worker, WorkerOptions, connect
from tests.support.waiting import wait_until


def test_disabled_triggers_wait_beside_the_owner_and_then_get_its_backlog(tmp_path):
    url, topics, handled = f"embedded:?store={tmp_path / 'store.db'}", ("topic:///rates", "topic:///prices"), []
    worker = Worker(url, options=WorkerOptions(client_id="billing"))

    def store(body: str):
        handled.append(body)

    with connect(url, client_id="billing") as owner:
        for topic in topics:
            worker.trigger(topic, subscription=topic, adopt="unshared", enabled=False)(store)
            owner.create_session().create_durable_consumer(topic, topic).close()
            owner.send(topic, topic)
        with worker:
            with pytest.raises(JmsClientError, match="billing"):
                worker.triggers[topics[0]].resume()
            assert (worker.triggers[topics[0]].state, worker.connected) == ("disabled", True)
            owner.close()
            for trigger in worker.triggers.values():
                trigger.resume()
            wait_until(lambda: sorted(handled) == sorted(topics))
