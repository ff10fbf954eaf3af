"""The concurrent receiver on a provider that fails at random, without Java."""

from random import Random

import pytest

from jmsclient import Queue
from jmsclient.concurrency.waits import as_steps
from jmsclient.errors import ConnectionLostError
from jmsclient.transport.contract import ACCEPT, RELEASE, ReceiverSpec
from jmsclient.transport.receiver import ConsumerPlan
from jmsclient.trigger.state.demand import DRAIN_TIMEOUT
from jmsclient_jvm.receivers.concurrent import ConcurrentReceiver
from tests.support.fake_jms import FakeContext, FakeProvider, FakePump
from tests.support.random_cases import tries


class Client:
    """A receiver with a connection of its own, and its sink."""

    def __init__(self, provider, max_sessions=100, **settings):
        self.provider, self.unsettled = provider, []
        self.context = FakeContext(provider, max_sessions)
        self.receiver = ConcurrentReceiver(self.context, ReceiverSpec(destination=Queue("orders"), **settings), self, FakePump)
        self.receiver.open()
        self.receiver.request(8)

    def delivered(self, batch):
        self.unsettled += batch

    def settle(self, arrival, outcome=ACCEPT):
        self.unsettled.remove(arrival)
        if outcome is ACCEPT:
            self.provider.accepted.add(int(arrival.content.body()))
        self.receiver.settle([arrival], outcome)
        self.receiver.request(1)

    def wait_for(self, futures):
        self.provider.run_until(lambda: self.context.failure or not self.context.pending.intersection(futures))

    def close(self):
        self.receiver.is_closed = True
        self.wait_for([self.receiver.begin_dispose()])
        if not self.provider.failures.get("close"):
            assert [session for session in self.provider.sessions if session.context is self.context] == []
        self.context.lose(ConnectionLostError("closed"))

    def act(self, random):
        """Do one of the things that a pipeline does, or nothing."""
        choice = random.random()
        if choice < 0.15 and self.unsettled:
            self.settle(random.choice(self.unsettled), ACCEPT if random.random() < 0.9 else RELEASE)
        elif choice > 0.998:
            self.close()
        elif choice > 0.99:
            next(as_steps(self.receiver.drain, None))
            self.wait_for(set(self.context.pending))
            self.receiver.request(8 - len(self.unsettled))
        elif choice > 0.97:
            self.wait_for(self.receiver.pending_settlements())


@pytest.mark.parametrize("seed", range(tries(200)))
@pytest.mark.slow_except(10)
def test_each_message_is_committed_once_and_only_after_its_accept(monkeypatch, seed):
    random = Random(seed)
    provider = FakeProvider(monkeypatch, random, 30, {name: random.choice([0, 0.1]) for name in ("commit", "receive", "close")})
    settings = {
        "max_sessions": random.choice([1, 3, 100]),
        "concurrency": random.choice([1, 8]),
        "group_size": random.choice([None, lambda: 3]),
    }
    client, progress = Client(provider, **settings), (0, provider.now)
    while len(provider.consumed) < 30:
        if client.context.failure:
            assert client.context.failure in ("closed", "the close failed")
            client = Client(provider, **settings)
        client.act(random)
        provider.step()
        if len(provider.consumed) > progress[0]:
            progress = len(provider.consumed), provider.now
        assert provider.now < progress[1] + 30, "the receiver has stalled"
    assert (sorted(provider.consumed), provider.violations) == (list(range(30)), [])


@pytest.mark.parametrize("seed", range(tries(100)))
def test_receiver_recovers_from_failed_commits_and_receives_by_itself(monkeypatch, seed):
    """No drain or new connection can hide a stall here."""
    provider = FakeProvider(monkeypatch, Random(seed), 20, {"commit": 0.15, "receive": 0.15})
    client = Client(provider, concurrency=8)
    while len(provider.consumed) < 20:
        provider.run_until(lambda: client.unsettled or len(provider.consumed) == 20)
        for arrival in client.unsettled[:1]:
            client.settle(arrival)
    assert (client.context.failure, provider.violations) == (None, [])


def consumers_of(client):
    return client.receiver.ties.consumers


@pytest.mark.parametrize("seed", range(tries(100)))
@pytest.mark.slow_except(4)
def test_groups_keep_their_order_across_two_receivers(monkeypatch, seed):
    random = Random(seed)
    groups = random.choice([1, 5])
    provider = FakeProvider(monkeypatch, random, 30, {name: random.choice([0, 0.05]) for name in ("commit", "receive")}, groups)
    settings = {
        "max_sessions": random.choice([1, 3, 100]),
        "concurrency": random.choice([1, 4]),
        "group_size": random.choice([None, lambda: 3]),
        "consumers": ConsumerPlan(handlers=4, limit=8, groups=random.choice(["possible", "expected"])),
    }
    clients, deadline = [Client(provider, **settings) for _ in range(2)], provider.now + 300
    while len(provider.consumed) < 30:
        clients = [Client(provider, **settings) if client.context.failure else client for client in clients]
        random.choice(clients).act(random)
        provider.step()
        assert provider.now < deadline, "the receivers have stalled"
    assert sorted(provider.consumed, key=lambda number: number % groups) == sorted(range(30), key=lambda number: number % groups)
    assert provider.violations == []


@pytest.mark.parametrize(("max_consumers", "while_polling", "without_demand"), [(100, 4, 0), (1, 1, 1)])
def test_suspended_receiver_gives_up_its_groups_but_not_an_exclusive_queue(
    monkeypatch, max_consumers, while_polling, without_demand
):
    provider = FakeProvider(monkeypatch, Random(1), 0, {}, max_consumers=max_consumers)
    client = Client(provider, concurrency=4, consumers=ConsumerPlan(handlers=4, limit=8, groups="expected"))
    started = provider.now
    provider.run_until(lambda: provider.now > started + 5)
    assert consumers_of(client) == while_polling
    assert client.receiver.ties.poll_milliseconds(100, provider.now) == 100 * while_polling
    next(as_steps(client.receiver.drain, None))
    client.receiver.set_suspended(True)
    provider.run_until(lambda: provider.now > started + 10)
    assert consumers_of(client) == without_demand


@pytest.mark.parametrize(("max_consumers", "kept"), [(1, 1), (2, 1), (3, 2), (4, 3), (100, 4)])
@pytest.mark.slow_except(2)
def test_suspended_receiver_keeps_a_consumer_on_a_purging_queue(monkeypatch, max_consumers, kept):
    provider = FakeProvider(monkeypatch, Random(1), 0, {}, max_consumers=max_consumers, purges=True)
    client = Client(provider, concurrency=4, consumers=ConsumerPlan(handlers=4, limit=8, groups="expected"))
    started = provider.now
    provider.run_until(lambda: provider.now > started + 5)
    assert len(provider.consumers) == kept
    next(as_steps(client.receiver.drain, None))
    client.receiver.set_suspended(True)
    provider.run_until(lambda: provider.now > started + 10 or not provider.consumers)
    assert (len(provider.consumers), provider.abandoned) == (1, 0)


def test_suspended_receiver_gives_up_its_only_consumer_if_the_queue_admits_several(monkeypatch):
    provider = FakeProvider(monkeypatch, Random(1), 0, {}, max_consumers=3)
    client = Client(provider, max_sessions=1, concurrency=4, consumers=ConsumerPlan(handlers=4, limit=8, groups="expected"))
    started = provider.now
    provider.run_until(lambda: provider.now > started + 5)
    assert consumers_of(client) == 1
    next(as_steps(client.receiver.drain, None))
    client.receiver.set_suspended(True)
    provider.run_until(lambda: consumers_of(client) == 0)


def test_error_during_a_flush_ends_the_connection(monkeypatch):
    provider = FakeProvider(monkeypatch, Random(1), 1, {"commit": 1, "rollback": 1})
    client = Client(provider, concurrency=8)
    provider.run_until(lambda: client.unsettled)
    client.settle(client.unsettled[0])
    [flush] = client.receiver.pending_settlements()
    client.wait_for([flush])
    with pytest.raises(ConnectionLostError, match="the rollback failed"):
        flush.wait(None)
    assert provider.queue == [0]


def test_many_idle_consumers_poll_rarely_but_end_their_polls_before_a_drain_times_out(monkeypatch):
    provider = FakeProvider(monkeypatch, Random(1), 0, {})
    client = Client(provider, concurrency=30, consumers=ConsumerPlan(handlers=30, limit=30, groups="expected"))
    client.receiver.request(30)
    provider.run_until(lambda: consumers_of(client) == 30)
    seconds = client.receiver.ties.poll_milliseconds(100, provider.now + 60) / 1000
    assert 30 / seconds <= 2 / 0.1, "more than twice the polls of a single consumer"
    assert seconds < DRAIN_TIMEOUT
