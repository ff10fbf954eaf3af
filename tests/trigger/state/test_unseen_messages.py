"""Without a history, a message that the trigger only buffered still runs after a reconnect."""

import queue
from dataclasses import replace

import fakeredis
import pytest

from jmsclient import Message, Worker
from jmsclient.buffer.intake import Intake
from jmsclient.history.redis.store import RedisHistory
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.copy_rules import ORIGINAL_ID
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.state import Queues
from jmsclient.testing.scripted.transport import ScriptedTransport
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.state.in_flight import UnseenMessages
from tests.support.environment import needs_lua
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-30")
Q = "queue:///orders"
RECONNECT = "?reconnect=yes&initial_reconnect_delay=0.01&max_reconnect_delay=0.05"


def deliver_elsewhere_in_between(monkeypatch):
    """Count each requeue twice, as if another consumer had received and lost the message too."""
    requeue = Queues.requeue

    def count_twice(queues, message, *, counted, **options):
        message.delivery_count += counted
        requeue(queues, message, counted=counted, **options)

    monkeypatch.setattr(Queues, "requeue", count_twice)


def count_although_unspecified(monkeypatch):
    monkeypatch.setattr(ScriptedTransport, "counts_unseen", True)


class Shop:
    """A worker whose handler waits for `proceed`."""

    def __init__(self, backend, history=None, **settings):
        self.backend, self.ran, self._permits = backend, [], queue.SimpleQueue()
        self.worker = Worker(backend.url + RECONNECT, history=history)
        self.worker.trigger(Q, prefetch=10, **settings)(self.book)

    def book(self, message: Message):
        self.ran.append(message.body)
        self._permits.get(timeout=TIMEOUT)

    def proceed(self, calls):
        for _ in range(calls):
            self._permits.put(None)

    def lose_link(self, *, running, buffered):
        wait_until(lambda: self.ran[-1:] == [running] and self.worker.triggers[Q].buffer["buffered"] == buffered)
        requests = len(self.backend.requests)
        self.backend.lose_link()
        wait_until(lambda: len(self.backend.requests) > requests)

    def finish(self):
        self.proceed(10)
        wait_until(lambda: not self.backend.waiting(Q) and not self.backend.unsettled(Q))


@pytest.mark.parametrize(
    ("capabilities", "quirk", "expected"),
    [
        ({}, None, "abc"),
        ({}, deliver_elsewhere_in_between, "a"),
        ({"count_after_loss": "unspecified"}, count_although_unspecified, "a"),
        ({"delivery_count": "derived"}, None, "a"),
    ],
)
def test_buffered_messages_run_only_if_the_loss_explains_their_count(monkeypatch, capabilities, quirk, expected):
    if quirk is not None:
        quirk(monkeypatch)
    monkeypatch.setattr("jmsclient.trigger.policies.duplicates.DuplicatePolicy._may_be_first_delivery", lambda *_: False)
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, **capabilities)) as backend, (shop := Shop(backend)).worker:
        backend.deliver(Q, list("abc"))
        shop.lose_link(running="a", buffered=2)
        shop.finish()
        assert "".join(shop.ran) == expected
        assert shop.worker.triggers[Q].counters["in_doubt"] == 4 - len(expected)


@pytest.mark.parametrize("counted", [True, False])
def test_second_loss_repeats_no_started_message_and_doubts_no_other(backend, monkeypatch, counted):
    monkeypatch.setattr(ScriptedTransport, "counts_unseen", counted)  # a broker may know which messages were only buffered
    with (shop := Shop(backend)).worker:
        backend.deliver(Q, list("abc"))
        shop.lose_link(running="a", buffered=2)
        shop.proceed(1)
        shop.lose_link(running="b", buffered=1)
        shop.finish()
    assert "".join(shop.ran) == "abc"


@pytest.mark.parametrize(("message_id", "first_count", "expected"), [("1", 1, True), (None, 1, False), ("1", 2, False)])
def test_only_a_first_delivery_with_an_id_is_remembered_and_only_once(message_id, first_count, expected):
    def arrival(count):
        content = PlainContent(kind=MessageKind.TEXT, body="tea", message_id=message_id)
        return Arrival(None, None, content, delivery_count=count, persistent=True, size=1)

    unseen = UnseenMessages("book", None, counts_losses=True)
    unseen.lost([arrival(first_count)])
    assert [unseen.take(arrival(first_count + 1)) for _ in range(2)] == [expected, False]


def test_message_is_recognised_although_each_delivery_has_a_new_id():
    def arrival(count):
        content = PlainContent(kind=MessageKind.TEXT, body="tea", message_id=f"ID:{count}", properties={ORIGINAL_ID: "ID:first"})
        return Arrival(None, None, content, delivery_count=count, persistent=True, size=1)

    unseen = UnseenMessages("book", None, counts_losses=True)
    unseen.lost([arrival(1)])
    assert unseen.take(arrival(2))


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(("loses_data_again", "ran", "parked"), [(False, "abc", []), (True, "a", ["history_lost"] * 2)])
@needs_lua
def test_buffered_messages_are_in_doubt_if_the_history_loses_data_after_their_return(backend, loses_data_again, ran, parked):
    server = fakeredis.FakeRedis()
    history = RedisHistory(server, may_forget=True)
    with (shop := Shop(backend, history)).worker:
        backend.deliver(Q, list("abc"))
        shop.lose_link(running="a", buffered=2)
        if loses_data_again:  # another worker may have run the returned messages, and their entries are lost
            server.flushall()
        shop.finish()
        assert ("".join(shop.ran), [message.reason for message in history.in_doubt(Q)]) == (ran, parked)


@pytest.mark.rule("TR-53")
@needs_lua
def test_marked_redelivery_is_in_doubt_although_it_is_claimed_with_an_unmarked_one(backend, monkeypatch):
    delivered, ran, history = Intake.delivered, [], RedisHistory(fakeredis.FakeRedis())

    def mark(intake, batch):
        for arrival in batch:
            if arrival.content.body() == "unmarked":
                arrival.unmarked = True
        delivered(intake, batch)

    def book(orders: list[str]):
        ran.extend(orders)

    monkeypatch.setattr(Intake, "delivered", mark)
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, batch=2, batch_wait=TIMEOUT)(book)
    with worker:
        backend.deliver(Q, ["unmarked", "marked"], 2)
        wait_until(lambda: ran and not backend.unsettled(Q))
        assert (ran, [message.reason for message in history.in_doubt(Q)]) == (["unmarked"], ["history_lost"])


@pytest.mark.rule("TR-53")
@needs_lua
def test_run_policy_reports_no_doubt_for_buffered_messages_of_a_cautious_history(backend):
    with (shop := Shop(backend, RedisHistory(fakeredis.FakeRedis()), in_doubt="run")).worker:
        backend.deliver(Q, list("abc"))
        shop.lose_link(running="a", buffered=2)
        shop.finish()
        assert ("".join(shop.ran), shop.worker.triggers[Q].counters["in_doubt"]) == ("abc", 0)


@pytest.mark.rule("TR-62")
@needs_lua
def test_batch_keeps_its_order_after_a_reconnect_with_a_cautious_history(backend):
    ran, permits = [], queue.SimpleQueue()
    worker = Worker(backend.url + RECONNECT, history=RedisHistory(fakeredis.FakeRedis()))

    @worker.trigger(Q, batch=10)
    def book(messages: list[Message]):
        ran.extend(message.body for message in messages)
        permits.get(timeout=TIMEOUT)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: ran)
        backend.deliver(Q, list("bc"))
        wait_until(lambda: worker.triggers[Q].buffer["buffered"] == 2)
        backend.lose_link()
        backend.deliver(Q, "d")
        wait_until(lambda: worker.triggers[Q].buffer["buffered"] == 4)
        for _ in range(4):
            permits.put(None)
        wait_until(lambda: len(ran) == 4)
    assert ran == list("abcd")
