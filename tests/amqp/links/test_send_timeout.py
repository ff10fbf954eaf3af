"""A send that times out must not end its session."""

import signal
import uuid

import pytest

import jmsclient


@pytest.mark.real
def test_rabbitmq_session_survives_unconfirmed_send(rabbitmq42):
    queue = f"q.{uuid.uuid4().hex}"
    # The wait for the confirmation must end well before the idle timeout ends the connection.
    with jmsclient.connect(rabbitmq42.url, request_timeout=8) as connection:
        session = connection.create_session()
        producer, consumer = session.create_producer(queue), session.create_consumer(queue)
        producer.send("before")
        rabbitmq42.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(jmsclient.SendError):
                producer.send("unconfirmed")
        finally:
            rabbitmq42.send_signal(signal.SIGCONT)
        producer.send("after")
        assert [consumer.receive(timeout=30).body for _ in range(3)] == ["before", "unconfirmed", "after"]
