"""What a transacted receiver commits, and what it can prove about a delivery, without Java."""

import math
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from jmsclient import Queue, Topic
from jmsclient.errors import JmsClientError, TransactionRolledBackError
from jmsclient.transport.contract import ACCEPT, RELEASE, ReceiverSpec
from jmsclient_jvm.context import TRANSACTED
from jmsclient_jvm.receivers.transacted import TransactedReceiver, Transaction
from jmsclient_jvm.slot import Slot
from tests.support.fake_jms import FakeContext, FakeProvider
from tests.support.random_cases import tries

ORDERS = Queue("orders")


class Consumer:
    """A transacted session with one receiver, and its sink."""

    def __init__(self, provider, destination=ORDERS, **settings):
        self.provider, self.arrivals, self.context = provider, [], FakeContext(provider, 100)
        self.context.profile.own_ids, self.context.endpoint = r"ID:\d+", SimpleNamespace(client_id=None)
        self.transaction = Transaction(Slot(self.context, TRANSACTED))
        self.receiver = TransactedReceiver(self.transaction, ReceiverSpec(destination=destination, **settings), self)
        self.receiver.open()

    def delivered(self, batch):
        self.arrivals += batch

    def receive(self):
        self.receiver.request(1)
        self.provider.run_until(lambda: self.arrivals)
        arrival = self.arrivals.pop()
        arrival.content.timestamp = 1.0
        return arrival

    def accept(self, arrival):
        self.provider.accepted.add(int(arrival.content.body()))
        self.receiver.settle([arrival], ACCEPT)


@pytest.fixture
def provider(monkeypatch):
    return FakeProvider(monkeypatch, Random(1), 3, {})


@pytest.mark.parametrize("seed", range(tries(100)))
def test_commit_consumes_exactly_the_messages_that_it_reports(monkeypatch, seed):
    random = Random(seed)
    provider = FakeProvider(monkeypatch, random, 40, {"commit": random.choice([0, 0.2])})
    consumer, consumed = Consumer(provider), []
    for _ in range(10):
        arrivals = [consumer.receive() for _ in range(random.randint(1, 3))]
        outcomes = random.choices(["accept", "release", "none"], [8, 1, 1], k=len(arrivals))
        for arrival, outcome in zip(arrivals, outcomes, strict=True):
            if outcome == "accept":
                consumer.accept(arrival)
            elif outcome == "release":
                consumer.receiver.settle([arrival], RELEASE)
        try:
            consumer.transaction.commit()
        except TransactionRolledBackError:
            assert set(outcomes) != {"accept"}
        except JmsClientError:
            assert set(outcomes) == {"accept"}
        else:
            consumed += [int(arrival.content.body()) for arrival in arrivals]
        provider.run_for(0.1)
        assert (provider.consumed, provider.violations, sorted(consumed + provider.queue)) == (consumed, [], list(range(40)))


def test_accepting_a_message_that_was_rolled_back_dooms_the_transaction(provider):
    consumer = Consumer(provider)
    arrival = consumer.receive()
    consumer.transaction.rollback()
    consumer.accept(arrival)
    with pytest.raises(TransactionRolledBackError):
        consumer.transaction.commit()


@pytest.mark.parametrize(("has_sends", "queue"), [(False, [1, 2]), (True, [0, 1, 2])])
def test_requested_rollback_keeps_an_unsettled_message_unless_there_are_sends(provider, has_sends, queue):
    consumer = Consumer(provider)
    consumer.receive()
    consumer.transaction.slot.work.has_sends = has_sends
    consumer.transaction.undo()
    assert provider.queue == queue


def test_provenance_names_the_message_and_the_age_of_its_transaction(provider):
    consumer = Consumer(provider)
    first = consumer.receive()
    provider.run_for(2)
    second = consumer.receive()
    (identity, _), (other, age) = map(consumer.receiver.provenance, (first, second))
    assert (identity != other, round(age)) == (True, 2)
    consumer.transaction.rollback()
    assert consumer.receiver.provenance(first) == (identity, math.inf)
    assert consumer.receiver.provenance(consumer.receive()) == (identity, 0)


@pytest.mark.parametrize(
    "change",
    [
        {"message_id": "ID:order-17"},
        {"message_id": "ID:17 and more"},
        {"timestamp": None},
        {"_properties": {"NATIVE_MESSAGE_ID": "ID:0"}},
        {"_properties": {"JMS_AMQP_HEADER": True}},
    ],
    ids=str,
)
def test_id_that_a_sender_may_have_chosen_proves_nothing(provider, change):
    consumer = Consumer(provider)
    arrival = consumer.receive()
    for name, value in change.items():
        setattr(arrival.content, name, value)
    assert consumer.receiver.provenance(arrival) is None


@pytest.mark.parametrize(
    ("source", "kind", "prefetches"),
    [(Topic("orders"), "topic", False), (Queue("orders.*"), "queue", False), (Queue("orders"), "queue", True)],
)
def test_source_with_copies_or_prefetch_proves_nothing(provider, source, kind, prefetches):
    consumer = Consumer(provider, source, kind=kind)
    consumer.context.prefetches = prefetches
    assert consumer.receiver.provenance(consumer.receive()) is None


def test_session_whose_commit_has_failed_proves_nothing(provider):
    consumer = Consumer(provider)
    consumer.accept(consumer.receive())
    provider.failures["commit"] = 1
    with suppress(JmsClientError):
        consumer.transaction.commit()
    assert consumer.receiver.provenance(consumer.receive())[1] is None


@pytest.mark.parametrize("other_work", [None, "unsettled", "accepted", "sent", "requested"])
def test_expiry_rolls_back_only_a_transaction_without_other_work(provider, other_work):
    consumer = Consumer(provider)
    expired = consumer.receive()
    if other_work in ("unsettled", "accepted"):
        other = consumer.receive()
    if other_work == "accepted":
        consumer.accept(other)
    if other_work == "requested":
        consumer.receiver.request(1)
    consumer.transaction.slot.work.has_sends = other_work == "sent"
    assert list(consumer.receiver.expire([expired])) == ([expired] if other_work else [])
    provider.run_for(1)
    assert (0 in provider.queue, provider.consumed) == (not other_work, [])


def test_message_that_a_failed_receive_has_taken_is_not_committed(provider):
    consumer = Consumer(provider)
    consumer.accept(consumer.receive())
    provider.failures["receive"] = 1
    consumer.receiver.request(1)
    provider.run_for(0.05)
    with pytest.raises(TransactionRolledBackError):
        consumer.transaction.commit()


def test_other_receivers_of_a_session_wait_for_the_running_message(provider):
    consumer = Consumer(provider)
    other = TransactedReceiver(consumer.transaction, consumer.receiver.spec, consumer)
    other.open()
    for receiver in (consumer.receiver, other):
        receiver.request(1)
    provider.run_for(1)
    consumer.accept(consumer.arrivals.pop())
    consumer.transaction.commit()
    provider.run_until(lambda: consumer.arrivals)
    assert provider.consumed == [0]


def test_requested_rollback_returns_an_accepted_message(provider):
    consumer = Consumer(provider)
    consumer.accept(consumer.receive())
    consumer.receive()
    consumer.transaction.undo()
    assert provider.queue == [0, 1, 2]


def test_provenance_depends_on_the_timestamp_and_ends_with_the_connection(provider):
    consumer = Consumer(provider)
    identity, _ = consumer.receiver.provenance(arrival := consumer.receive())
    arrival.content.timestamp += 1
    consumer.context.end("lost")
    other, age = consumer.receiver.provenance(arrival)
    assert (other != identity, age) == (True, math.inf)
