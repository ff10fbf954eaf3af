"""A trigger takes over the durable subscription of another program on the provider at JVM_URL."""

import os
import threading
import uuid

import pytest

from jmsclient import ConnectionLostError, IllegalStateError, Worker, WorkerOptions, connect
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.transport import JvmTransport
from tests.support.waiting import TIMEOUT, wait_until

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


def test_worker_waits_for_its_client_id_and_then_takes_over(caplog):
    client_id, topic = f"c{uuid.uuid4().hex}", f"topic:///t{uuid.uuid4().hex}"
    worker, handled = Worker(URL, options=WorkerOptions(client_id=client_id)), threading.Event()
    worker.trigger(topic, subscription="Billing", adopt="unshared")(lambda: handled.set())
    thread = threading.Thread(target=worker.run)
    try:
        with connect(URL, client_id=client_id) as connection:
            connection.create_session().create_durable_consumer(topic, "Billing")
            connection.send(topic, "1")
            thread.start()
            wait_until(lambda: "stop the other user of this client id" in caplog.text)
        assert handled.wait(TIMEOUT)
    finally:
        worker.request_stop()
        thread.join(TIMEOUT)


@pytest.mark.parametrize("slow_step", ["_create_connection", "_start"], ids=["before the id is set", "after the id is set"])
def test_attempt_that_timed_out_does_not_take_the_client_id_from_a_retry(monkeypatch, slow_step):
    client_id, attempts = f"c{uuid.uuid4().hex}", []
    stalled, resume = threading.Event(), threading.Event()
    original = getattr(JvmContext, slow_step)

    def stall(context, argument):
        stalled.set()
        resume.wait(4 * TIMEOUT)
        return original(context, argument)

    def time_out(transport, *_):
        attempts.append(transport)
        assert stalled.wait(4 * TIMEOUT)
        raise ConnectionLostError("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(JvmContext, slow_step, stall)
        patch.setattr(JvmTransport, "_wait_for", time_out)
        with pytest.raises(ConnectionLostError, match="timed out"):
            connect(URL, client_id=client_id)
    if slow_step == "_start":
        with pytest.raises(ConnectionLostError, match="still releasing the client id"):  # a worker retries after this error
            connect(URL, client_id=client_id)
    started = []
    attempts[0].context._start = started.append
    resume.set()
    attempts[0]._thread.join(TIMEOUT)
    assert not started
    connect(URL, client_id=client_id).close()
