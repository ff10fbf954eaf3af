"""Tests how a consumer's default outcome applies to pre-settled deliveries (DO-1, DO-3, IF-25)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient import connect as connect_public
from jmsclient.errors import InvalidFieldError, NotImplementedOutcomeError
from jmsclient.transport.contract import ACCEPT, RETRY
from tests.support.embedded.client import Client, Connect
from tests.support.waiting import wait_until

REMOVED, REQUEUED, REQUEUED_COUNTED = "removed", "back, uncounted", "back, counted"
TABLE: list[tuple[str | None, object]] = [
    (None, REMOVED),
    ("accepted", REMOVED),
    ("amqp:accepted:list", REMOVED),
    ("rejected", REQUEUED),
    ("amqp:rejected:list", REQUEUED),
    ("released", REQUEUED),
    ("amqp:released:list", REQUEUED),
    ("modified", REQUEUED),
    ("amqp:modified:list", REQUEUED),
    ("modified(failed)", REQUEUED_COUNTED),
    ("modified(undeliverable-here)", REQUEUED),
    ("modified(failed, undeliverable-here)", REQUEUED_COUNTED),
    ("declared", NotImplementedOutcomeError),
    ("amqp:declared:list", NotImplementedOutcomeError),
    ("received", InvalidFieldError),
    ("amqp:received:list", InvalidFieldError),
    ("transactional-state", InvalidFieldError),
    ("amqp:transactional-state:list", InvalidFieldError),
    ("nonsense", InvalidFieldError),
    ("modified(perhaps)", InvalidFieldError),
    ("modified(failed", InvalidFieldError),
    ("accepted(failed)", InvalidFieldError),
    ("", InvalidFieldError),
]
"""Every AMQP 1.0 outcome symbol, the delivery states that are not outcomes, and unknown symbols, with the expected
result (DO-3).
"""


@pytest.mark.rule("DO-1", "DO-3")
@pytest.mark.parametrize("selector", [None, "JMSPriority = 4"])
@pytest.mark.parametrize(("symbol", "expected"), TABLE)
@pytest.mark.slow_except(12)
def test_each_default_outcome_symbol_is_applied_or_rejected(
    client: Client, connect: Connect, symbol: str | None, expected: Any, selector: str | None
) -> None:
    client.send("a", "b")
    fails = isinstance(expected, type)
    receiver, sink = client.receiver(demand=10, pre_settled=True, default_outcome=symbol, may_close=fails, selector=selector)
    if fails:
        wait_until(lambda: sink.errors)
        assert [type(error) for error in sink.errors] == [expected]
        assert sink.arrivals == []
        assert client.states() == [("visible", 0)] * 2
        assert client.stats().consumers_current == 0
        receiver.request(5)  # the receiver is closed, so it gets no messages and no second error
        client.session.flush(None)
        assert client.states() == [("visible", 0)] * 2
        assert len(sink.errors) == 1
    else:
        sink.wait(2)
        assert sink.bodies == ["a", "b"]  # each message arrives once, even if it was requeued
        assert all(arrival.settled for arrival in sink.arrivals)
        left = {REMOVED: [], REQUEUED: [("visible", 0)] * 2, REQUEUED_COUNTED: [("visible", 1)] * 2}[expected]
        assert client.states() == left
        assert client.stats().messages_acknowledged == (2 if expected == REMOVED else 0)
    stats = client.stats()
    assert stats.messages_pending == 0
    other = connect()
    if not fails and expected == REMOVED:
        assert other.bodies() == []
    else:
        _, other_sink = other.receiver(demand=5)
        other_sink.wait(2)
        assert [arrival.delivery_count for arrival in other_sink.arrivals] == ([2, 2] if expected == REQUEUED_COUNTED else [1, 1])


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize(("symbol", "expected"), TABLE)
def test_default_outcome_is_ignored_unless_the_receiver_is_pre_settled(client: Client, symbol: str | None, expected: Any) -> None:
    client.send("a")
    receiver, sink = client.receiver(demand=1, default_outcome=symbol)
    sink.wait(1)
    assert client.states() == [("receive", 0)]
    receiver.settle(sink.arrivals, ACCEPT)
    client.session.flush(None)
    assert client.counts() == (0, 0)


@pytest.mark.rule("DO-1")
def test_default_outcome_modified_failed_counts_towards_the_redelivery_limit(client: Client) -> None:
    """The broker checks the redelivery limit when it requeues the message (T14)."""
    client.admin.create_queue("q", redelivery_limit=0)
    client.send("a")
    _, sink = client.receiver(demand=1, pre_settled=True, default_outcome="modified(failed)")
    sink.wait(1)
    assert client.bodies("DLQ") == ["a"]
    assert client.counts() == (0, 0)


@pytest.mark.rule("DO-1")
def test_released_message_reaches_another_waiting_consumer(client: Client, connect: Connect) -> None:
    _, first = client.receiver(demand=10, pre_settled=True, default_outcome="released")
    other = connect()
    receiver, second = other.receiver(demand=10)
    client.send("a", "b", "c", "d")
    second.wait(4)
    assert sorted(map(str, second.bodies)) == ["a", "b", "c", "d"]
    assert len(first.bodies) == len(set(map(str, first.bodies)))
    receiver.settle(second.arrivals, ACCEPT)
    other.session.flush(None)
    assert client.counts() == (0, 0)


@pytest.mark.rule("DO-1")
def test_invalid_default_outcome_does_not_block_other_consumers(client: Client, connect: Connect) -> None:
    """No message stays in the `receive` state for the rejected consumer, so the other consumer gets a message."""
    _, waiting = connect().receiver(demand=1)
    _, refused = client.receiver(demand=10, pre_settled=True, default_outcome="received", may_close=True)
    client.send("a", "b", "c")
    wait_until(lambda: refused.errors)
    waiting.wait(1)
    assert sorted(state for state, _ in client.states()) == ["receive", "visible", "visible"]


@pytest.mark.rule("DO-1")
def test_invalid_default_outcome_is_reported_once(client: Client) -> None:
    client.send("a", "b")
    receiver, sink = client.receiver(pre_settled=True, default_outcome="declared", may_close=True)
    dispatcher = client.broker.dispatcher
    client.broker.executor.call(lambda: [dispatcher.request(receiver.consumer, 1) for _ in range(3)])
    wait_until(lambda: sink.errors)
    client.session.flush(None)
    assert len(sink.errors) == 1
    assert client.states() == [("visible", 0)] * 2


@pytest.mark.rule("DO-1")
def test_settling_pre_settled_delivery_has_no_effect(client: Client) -> None:
    """Settling a pre-settled delivery and closing its session both leave the queue unchanged (IF-25)."""
    client.send("a", "b")
    receiver, sink = client.receiver(demand=2, pre_settled=True, default_outcome="released")
    sink.wait(2)
    receiver.settle(sink.arrivals, RETRY)
    client.session.close(None)
    assert client.states() == [("visible", 0)] * 2


@pytest.mark.rule("DO-1")
def test_default_outcome_result_survives_restart(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    for symbol, left in (("accepted", []), ("released", [("visible", 0)]), ("modified(failed)", [("visible", 1)])):
        client = connect(url)
        client.send("a", queue=str(symbol))
        _, sink = client.receiver(str(symbol), demand=1, pre_settled=True, default_outcome=symbol)
        sink.wait(1)
        client.transport.close(None)
        client = connect(url)
        assert (client.states(str(symbol)) if left else client.bodies(str(symbol))) == left
        client.transport.close(None)


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize(("symbol", "error"), [("declared", NotImplementedOutcomeError), ("received", InvalidFieldError)])
def test_receive_raises_for_invalid_default_outcome(client: Client, url: str, symbol: str, error: type[Exception]) -> None:
    client.send("a")
    with connect_public(url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q", at_most_once=True, default_outcome=symbol)
        with pytest.raises(error):
            consumer.receive(5)
        other = session.create_consumer("q")
        message = other.receive(5)
        assert message is not None
        assert message.delivery_count == 1
    assert client.counts() == (0, 0)


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize(("symbol", "left"), [("accepted", 0), ("released", 1), ("modified(failed)", 1)])
def test_at_most_once_consumer_applies_default_outcome(client: Client, url: str, symbol: str, left: int) -> None:
    client.send("a")
    with connect_public(url) as connection, connection.create_session() as session:
        message = session.create_consumer("q", at_most_once=True, default_outcome=symbol).receive(5)
        assert message is not None
        assert message.text == "a"
    assert client.counts() == (left, 0)


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize(("symbol", "left"), [("accepted", 0), ("released", 1), ("modified(failed)", 1), ("declared", 1)])
def test_default_outcome_applies_to_durable_subscription(client: Client, symbol: str, left: int) -> None:
    client.receiver("topic:///t", kind="durable", name="s")[0].close(None)
    client.send("a", queue="topic:///t")
    _, sink = client.receiver(
        "topic:///t", kind="durable", name="s", demand=2, pre_settled=True, default_outcome=symbol, may_close=symbol == "declared"
    )
    if symbol == "declared":
        wait_until(lambda: sink.errors)
    else:
        sink.wait(1)
    assert client.counts("topic:///t") == (left, 0)
