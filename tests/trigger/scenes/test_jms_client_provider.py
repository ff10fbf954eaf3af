"""Tests consumers and triggers on a provider that behaves like a JMS client: it commits whole sessions and allows few unsettled
messages.
"""

import threading
from dataclasses import replace

import pytest

from jmsclient import AcknowledgeMode, ConfigurationError, Delivery, Message, Worker, connect
from jmsclient.history.sql.sqlite.connection import SqliteConnection
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"
JMS = replace(DEFAULT_CAPABILITIES, transactions=True, commit_takes_delivered=True, prefetch_by_default=False, max_unsettled=8)


def hint(settings):
    return list[Message] if "batch" in settings else Message


@pytest.fixture
def backend():
    with ScriptedBackend(JMS) as scripted:
        scripted.deliver(Q, [Message(str(number // 2), properties={"uuid": f"u{number // 2}"}) for number in range(40)])
        yield scripted


@pytest.mark.parametrize(
    ("mode", "prefetch", "window"), [("AUTO", None, 0), ("AUTO", 8, 8), ("TRANSACTED", 50, 0), ("CLIENT", 50, 0), ("DUPS_OK", 5, 0)]
)
def test_consumer_prefetches_only_in_auto_mode_with_an_explicit_prefetch(backend, mode, prefetch, window):
    with connect(backend.url) as connection:
        assert (
            connection.create_session(AcknowledgeMode[mode]).create_consumer(Q, prefetch=prefetch)._core.intake.buffer.window
            == window
        )


@pytest.mark.parametrize("settings", [{}, {"prefetch": 5}, {"batch": 4}])
def test_transacted_trigger_commits_without_redeliveries(backend, settings):
    worker, calls = Worker(backend.url, history="memory:"), []

    @worker.trigger(Q, transacted=True, **settings)
    def book(message: hint(settings)):
        calls.append(message)

    with worker:
        wait_until(lambda: worker.triggers[Q].counters["duplicate"] >= 20)
    assert len(calls) == 20
    assert [settlement.delivery_count for settlement in backend.settlements] == [1] * 40


def test_stop_rolls_back_transacted_calls_whose_sends_hang(backend, monkeypatch):
    worker, sending, gate = Worker(backend.url, history="memory:"), threading.Event(), threading.Event()
    was_released = []

    def hang(*_):
        sending.set()
        was_released.append(gate.wait(TIMEOUT))

    @worker.trigger(Q, transacted=True, concurrency=2)
    def book(message: Message, delivery: Delivery):
        delivery.send("invoices", message.text)

    monkeypatch.setattr(SenderCache, "send", hang)
    worker.start()
    sending.wait(TIMEOUT)
    trigger = worker.triggers[Q]
    worker.stop(0.1)
    assert (was_released, trigger.active_messages, trigger.counters["completed"]) == ([], 0, 0)
    gate.set()


def test_trigger_fetches_no_more_than_handlers_can_run(backend):
    worker, held = Worker(backend.url), []

    @worker.trigger(Q, concurrency=3)
    def book(message: Message):
        held.append(len(backend.unsettled(Q)))

    with worker:
        wait_until(lambda: len(held) == 40)
    assert max(held) <= 3


@pytest.mark.parametrize("settings", [{"concurrency": 9}, {"prefetch": 9}, {"prefetch": 9, "batch": 9}])
def test_trigger_is_rejected_if_it_needs_more_unsettled_messages_than_the_provider_allows(backend, settings):
    worker = Worker(backend.url)

    @worker.trigger(Q, **settings)
    def book(message: hint(settings)):
        pass

    with pytest.raises(ConfigurationError, match=r"needs 9 .* allows 8"), worker:
        pass


def test_consumer_is_rejected_if_it_needs_more_unsettled_messages_than_the_provider_allows(backend):
    with connect(backend.url) as connection, pytest.raises(ConfigurationError, match="allows 8"):
        connection.create_session().create_consumer(Q, prefetch=9)


@pytest.mark.parametrize(
    ("settings", "keys", "overlapping"),
    [({}, "xxz", "abc"), ({"order_by": "customer"}, "xyz", "abc"), ({"order_by": "customer"}, "xxz", "ac")],
    ids=["any order", "two keys", "one key"],
)
def test_sends_overlap_only_if_calls_may_overtake_each_other(monkeypatch, settings, keys, overlapping):
    """The send of `c`, which has a key of its own, shows that the trigger has had its chance to run `b`."""
    batches, gate, send = [], threading.Event(), SenderCache.send

    def held_send(cache, destination, contents, deadline=None):
        batches.append([content.body() for content in contents])
        gate.wait(TIMEOUT)
        send(cache, destination, contents, deadline)

    monkeypatch.setattr(SenderCache, "send", held_send)
    with ScriptedBackend(replace(JMS, pipelines_sends=False)) as backend:
        worker = Worker(backend.url)

        @worker.trigger(Q, concurrency=3, **settings)
        def split(order: str, delivery: Delivery):
            for part in "12":
                delivery.send("out", order + part)

        with worker:
            for order, key in zip("abc", keys, strict=True):
                backend.deliver(Q, Message(order, properties={"customer": key}))
                if order in overlapping:
                    wait_until(lambda order=order: [order + "1", order + "2"] in batches)
            assert batches == [[order + "1", order + "2"] for order in overlapping]
            gate.set()
            wait_until(lambda: len(backend.waiting("out")) == 6)
        sent = [content.body() for content in backend.waiting("out")]
    assert all(sent.index(order + "1") < sent.index(order + "2") for order in "abc")
    assert "b" in overlapping or sent.index("a2") < sent.index("b1")


def test_calls_that_end_together_send_side_by_side(monkeypatch):
    sizes, ended, sending, send = [], threading.Barrier(3), threading.Barrier(3), SenderCache.send

    def held_send(cache, destination, contents, deadline=None):
        sizes.append(len(contents))
        sending.wait(TIMEOUT)
        send(cache, destination, contents, deadline)

    monkeypatch.setattr(SenderCache, "send", held_send)
    with ScriptedBackend(replace(JMS, pipelines_sends=False)) as backend:
        worker = Worker(backend.url)

        @worker.trigger(Q, concurrency=3)
        def forward(order: str, delivery: Delivery):
            delivery.send("out", order)
            ended.wait(TIMEOUT)

        with worker:
            backend.deliver(Q, [Message(order) for order in "abc"])
            wait_until(lambda: len(backend.waiting("out")) == 3)
    assert sizes == [1, 1, 1]


@pytest.mark.rule("IF-46")
def test_trigger_receives_ahead_only_while_its_history_is_trusted(backend, tmp_path, monkeypatch):
    worker, gate, is_cautious = Worker(backend.url, history=f"sqlite:{tmp_path}/history.db"), threading.Semaphore(0), []
    monkeypatch.setattr(SqliteConnection, "since_loss", lambda *_: 0 if is_cautious else 1e99)

    @worker.trigger("other", concurrency=2)
    def book(message: Message):
        gate.acquire(timeout=TIMEOUT)

    def held():
        return len(backend.unsettled("other")) + backend.demand("other")

    with worker:
        wait_until(lambda: held() == 2)
        backend.deliver("other", [Message(str(number), properties={"uuid": str(number)}) for number in range(30)])
        gate.release(4)
        wait_until(lambda: held() > 2)
        is_cautious.append(True)
        gate.release(12)
        wait_until(lambda: worker.triggers["other"].counters["completed"] == 16 and held() == 2)
        gate.release(14)


@pytest.mark.parametrize(("concurrency", "size"), [(1, 8), (3, 2)])
def test_batch_above_the_connections_limit_is_lowered(backend, events, concurrency, size):
    worker, sizes = Worker(backend.url, history="memory:"), []

    @worker.trigger(Q, batch=500, concurrency=concurrency)
    def book(messages: list[Message]):
        sizes.append(len(messages))

    with worker:
        wait_until(lambda: sum(sizes) == 20)
    assert max(sizes) <= size
    assert [f"batch=500 is lowered to {size}," in event.text for event in events if event.name == "batch_lowered"] == [True]
