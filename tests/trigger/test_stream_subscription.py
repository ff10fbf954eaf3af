"""Tests a stream subscription without a real stream. `tests/amqp/test_stream_subscriptions.py` tests it on RabbitMQ."""

import json

import pytest

from jmsclient import Worker
from jmsclient.errors import ConfigurationError
from jmsclient.history import open_history
from jmsclient.history.positions import SOURCE
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.trigger import stream_subscription
from tests.support.waiting import wait_until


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


class StreamReceiver(ScriptedReceiver):
    """Reads a queue as a stream whose bodies are the offsets. Its position lists the started and the reserved offsets."""

    def __init__(self, session, spec, sink):
        super().__init__(session, spec, sink)
        self.reserved = range(0)
        spec.positions.moved(self.position)

    def position(self):
        started = [self.stream_offset(arrival) for _, arrival in self.unsettled.copy().values() if arrival.handed_over]
        return json.dumps({"started": started, "reserved": list(self.reserved)})

    def stream_offset(self, arrival):
        return int(arrival.content.body())

    def reserve(self, offsets, expires_at):
        self.reserved = offsets


@pytest.mark.rule("TR-30")
def test_stored_position_covers_each_message_before_it_starts(backend, with_manual_clock, monkeypatch):
    """After a crash, any other message would look like a first delivery."""
    monkeypatch.setattr("jmsclient.testing.scripted.session.ScriptedReceiver", StreamReceiver)
    monkeypatch.setattr(stream_subscription, "BUSY_STREAK", 2)
    monkeypatch.setattr(stream_subscription, "RESERVED_MESSAGES", 4)
    history, positions = open_history("memory:"), []
    worker = with_manual_clock(Worker(backend.url, history=history))

    def stored_position():
        return json.loads(history.lookup("billing", "queue:///events", source=SOURCE).reason)

    @worker.trigger("events?offset=first", subscription="billing")
    def book(body: str) -> None:
        positions.append(stored_position())

    backend.deliver("events", [str(offset) for offset in range(12)])
    with worker:
        wait_until(lambda: len(positions) == 12)
    assert [offset for offset, each in enumerate(positions) if offset not in each["started"] + each["reserved"]] == []
    assert any(each["reserved"] for each in positions)
    assert stored_position()["reserved"] == []
