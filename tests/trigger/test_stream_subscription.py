"""Tests a stream subscription without a stream. `tests/amqp/test_stream_subscriptions.py` tests it on RabbitMQ."""

import pytest

from jmsclient import Worker
from jmsclient.errors import ConfigurationError


def ignore(body: str) -> None:
    pass


def test_subscription_to_stream_needs_history():
    def declare_and_start():
        worker = Worker("embedded:")
        worker.trigger("events?offset=first", subscription="billing", name="book")(ignore)
        with worker:
            pass

    with pytest.raises(ConfigurationError, match="stores its position in a stream in the history"):
        declare_and_start()


def test_fixture_runs_stream_subscription_as_queue(jms):
    worker, ran = Worker(history="memory:"), []

    @worker.trigger("events?offset=first", subscription="billing")
    def book(body: str) -> None:
        ran.append(body)

    jms.run(worker)
    jms.send("events", "a")
    jms.settled()
    assert ran == ["a"]
