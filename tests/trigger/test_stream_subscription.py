"""Tests a stream subscription without a real stream. `tests/amqp/test_stream_subscriptions.py` tests it on RabbitMQ."""

import json

import pytest

from jmsclient import Worker
from jmsclient.errors import ConfigurationError, ConnectionLostError
from jmsclient.history import open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.positions import SOURCE, PositionLease
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.trigger import stream_subscription
from tests.support.recorded import named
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


class StreamWorker:
    """A worker with one stream subscription, and a rival for that subscription's lease."""

    def __init__(self, backend, clock, with_manual_clock):
        self._backend = backend
        self._clock = clock
        history = MemoryHistory(clock=clock)
        self.entry = lambda: history.lookup("billing", "queue:///events", source=SOURCE)
        self.rival = PositionLease(history, "billing", "queue:///events", owner="rival", seconds=86400)
        self.ran = []
        self.worker = with_manual_clock(Worker(f"failover:({backend.url})", history=history))

        @self.worker.trigger("events?offset=first", subscription="billing")
        def book(body: str) -> None:
            self.ran.append(body)

    def lose_broker(self):
        self._backend.refuse_connect(ConnectionLostError("unreachable"))
        self._backend.lose_link()

    def advance_until(self, condition):
        wait_until(lambda: condition() or self._clock.advance(1))

    def advance(self, seconds):
        end = self._clock.monotonic() + seconds
        self.advance_until(lambda: self._clock.monotonic() >= end)


@pytest.fixture
def stream(backend, clock, with_manual_clock, monkeypatch):
    monkeypatch.setattr("jmsclient.testing.scripted.session.ScriptedReceiver", StreamReceiver)
    return StreamWorker(backend, clock, with_manual_clock)


def test_worker_without_its_broker_lets_the_lease_expire_and_continues_later(stream, backend):
    with stream.worker:
        stream.lose_broker()
        stream.advance(90)
        assert not stream.entry().lease_alive
        backend.deliver("events", ["0", "1"])
        backend.refuse_connect(None)
        stream.advance_until(lambda: len(stream.ran) >= 2)
    assert stream.ran == ["0", "1"]


def test_reconnected_worker_requests_nothing_after_another_has_taken_over(stream, backend, events):
    with stream.worker:
        wait_until(lambda: backend.demand("events"))
        stream.lose_broker()
        stream.advance(90)
        assert stream.rival.acquire() is not None
        requests = backend.requests
        backend.deliver("events", ["0"])
        backend.refuse_connect(None)
        stream.advance_until(lambda: named(events, "stream_standby"))
    assert (stream.ran, backend.requests) == ([], requests)


def test_standby_without_its_broker_leaves_a_free_lease_to_others(stream, backend, events):
    stream.rival.acquire()
    with stream.worker:
        stream.lose_broker()
        stream.advance(10)
        stream.rival.release("")
        stream.advance(20)
        assert named(events, "stream_active") == []
        backend.refuse_connect(None)
        stream.advance_until(lambda: named(events, "stream_active"))
