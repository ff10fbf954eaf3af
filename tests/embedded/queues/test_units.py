"""Tests units of order: the head of a unit must finish before the next message becomes visible (IF-34)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode
from jmsclient import connect as connect_public
from jmsclient.events import Event
from jmsclient.message import PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome, Verb
from tests.support.embedded.client import Client, Connect, content
from tests.support.waiting import wait_until


def unit_message(body: str, unit: str | None = "u", **settings: Any) -> PlainContent:
    return content(body, properties={} if unit is None else {"unit": unit}, **settings)


@pytest.fixture
def unit_client(timed_client: Client) -> Client:
    timed_client.admin.create_queue("q", unit_of_order="unit", redelivery_limit=1)
    return timed_client


@pytest.mark.rule("IF-34")
def test_only_the_first_message_of_a_unit_is_visible_but_all_count_as_current(unit_client: Client) -> None:
    unit_client.send(
        unit_message("a1", "a"),
        unit_message("a2", "a"),
        unit_message("b1", "b"),
        unit_message("free", None),
        unit_message("a3", "a"),
    )
    assert unit_client.bodies() == ["a1", "b1", "free"]
    assert unit_client.states() == [("visible", 0)] * 3 + [("ordered", 0)] * 2
    stats = unit_client.stats()
    assert (stats.messages_current, stats.messages_pending, stats.messages_high) == (5, 0, 5)
    assert stats.bytes_current == stats.bytes_high == len("a1a2b1freea3") + len("unita" * 4), "what a property says weighs too"


WAYS_TO_FINISH: dict[str, Callable[[Client, ManualClock, Connect, str], None]] = {}


def finish(name: str) -> Callable[[Any], Any]:
    def register(call: Any) -> Any:
        WAYS_TO_FINISH[name] = call
        return call

    return register


@finish("acknowledged")
def _acknowledged(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    receiver, arrivals = client.take(1, hand_over=True)
    receiver.settle(arrivals, ACCEPT)


@finish("committed")
def _committed(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    transacted = connect(url, clock, transacted=True)
    receiver, arrivals = transacted.take(1, hand_over=True)
    receiver.settle(arrivals, ACCEPT)
    transacted.session.flush(None)
    assert client.stats().messages_current == 1
    assert client.bodies() == []
    transacted.commit()


@finish("expired, found by the scan")
def _expired(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    clock.advance(200)


@finish("expired, found at the hand-over")
def _found_expired(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    clock.jump_wall(200)
    client.receiver("q", selector="JMSPriority = 9", demand=1)
    client.receiver("q", selector="JMSPriority = 4 and unit = 'nobody'", demand=1)
    receiver, sink = client.receiver(demand=1)
    sink.wait(1)
    assert sink.bodies == ["second"]
    receiver.settle(sink.arrivals, RELEASE)
    receiver.close(None)


@finish("dead-lettered")
def _dead_lettered(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    receiver, arrivals = client.take(1, hand_over=True)
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER))


@finish("failed too often")
def _failed(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    for _ in range(2):
        assert client.bodies() == ["head"]
        receiver, arrivals = client.take(1, hand_over=True)
        receiver.settle(arrivals, RETRY)
        receiver.close(None)
        client.session.flush(None)


@finish("moved")
def _moved(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    client.admin.create_queue("elsewhere")
    client.admin.pause_consumption("q")
    client.admin.move("q", "elsewhere", "JMSType = 'head'")
    client.admin.resume_consumption("q")


@finish("deleted")
def _deleted(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    client.admin.pause_consumption("q")
    client.admin.delete("q", "JMSType = 'head'")
    client.admin.resume_consumption("q")


@finish("accepted by an operator")
def _recovered(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    receiver, (arrival,) = client.take(1)
    assert client.admin.recover_stuck(arrival.content.message_id or "", "accept") == 1
    receiver.close(None)


@finish("sent settled")
def _settled(client: Client, clock: ManualClock, connect: Connect, url: str) -> None:
    receiver, sink = client.receiver(demand=1, pre_settled=True)
    sink.wait(1)
    receiver.close(None)


@pytest.mark.rule("IF-34")
@pytest.mark.parametrize("waits", [False, True], ids=["asked later", "a receiver waits"])
@pytest.mark.parametrize("how", WAYS_TO_FINISH)
def test_next_message_is_visible_after_unit_head_finishes(
    unit_client: Client, connect: Connect, url: str, clock: ManualClock, how: str, waits: bool
) -> None:
    unit_client.send(unit_message("head", expiration=clock.wall() + 100, type="head"), unit_message("second"))
    assert unit_client.bodies() == ["head"]
    if waits:  # this receiver selects only the second message, so it waits while the head is processed
        _, sink = connect(url, clock).receiver(demand=1, selector="JMSType is null")
        WAYS_TO_FINISH[how](unit_client, clock, connect, url) if how != "expired, found at the hand-over" else clock.advance(200)
        sink.wait(1)
        assert sink.bodies == ["second"]
    else:
        WAYS_TO_FINISH[how](unit_client, clock, connect, url)
        wait_until(lambda: unit_client.bodies() == ["second"])
        assert unit_client.states() == [("visible", 0)]


@pytest.mark.rule("IF-34")
def test_unit_messages_are_delivered_one_at_a_time(unit_client: Client) -> None:
    unit_client.send(*(unit_message(str(number)) for number in range(5)))
    receiver, sink = unit_client.receiver(demand=10)
    for number in range(5):
        sink.wait(number + 1)
        assert sink.bodies == [str(each) for each in range(number + 1)]
        receiver.settle(sink.arrivals[-1:], ACCEPT)
    unit_client.session.flush(None)
    assert unit_client.counts() == (0, 0)


@pytest.mark.rule("IF-34")
def test_expired_unit_heads_do_not_block_consumer(unit_client: Client, clock: ManualClock) -> None:
    """Ten consecutive heads have expired, and the message behind them has not (IF-33)."""
    unit_client.send(*(unit_message(str(number), expiration=clock.wall() + 5) for number in range(10)), unit_message("alive"))
    clock.jump_wall(6)
    _, sink = unit_client.receiver(demand=1)
    sink.wait(1)
    assert sink.bodies == ["alive"]
    assert unit_client.stats().messages_expired == 10


@pytest.mark.rule("IF-34")
def test_pre_settled_consumer_receives_every_message_of_a_unit(unit_client: Client) -> None:
    unit_client.send(*(unit_message(str(number)) for number in range(10)))
    _, selecting = unit_client.receiver(demand=1, selector="JMSType = 'last'")
    unit_client.send(unit_message("last", type="last"))
    _, sink = unit_client.receiver(demand=10, pre_settled=True)
    sink.wait(10)
    selecting.wait(1)
    assert selecting.bodies == ["last"]
    assert sink.bodies == [str(number) for number in range(10)]


@pytest.mark.rule("IF-34")
@pytest.mark.parametrize("how", ["released", "retried", "closed", "delayed"])
def test_requeued_message_remains_unit_head(unit_client: Client, clock: ManualClock, how: str) -> None:
    unit_client.send(unit_message("head"), unit_message("second"))
    receiver, arrivals = unit_client.take(1, hand_over=True)
    if how == "released":
        receiver.settle(arrivals, RELEASE)
    elif how == "retried":
        receiver.settle(arrivals, RETRY)
    elif how == "closed":
        unit_client.session.close(None)
        unit_client.session = unit_client.transport.open_session(transacted=False, deadline=None)
    else:
        receiver.settle(arrivals, Outcome(verb=Verb.RETRY, delay=5.0))
        unit_client.session.flush(None)
        assert unit_client.bodies() == []
        assert unit_client.counts() == (1, 1)  # the head's redelivery delay blocks the unit
        clock.advance(6)
    wait_until(lambda: unit_client.bodies() == ["head"])


@pytest.mark.rule("IF-34")
def test_scheduled_message_does_not_block_its_unit(unit_client: Client, clock: ManualClock) -> None:
    """A message cannot become the head of its unit before its delivery time."""
    unit_client.send(unit_message("unborn", delivery_time=clock.wall() + 5), unit_message("second"))
    assert unit_client.bodies() == ["second"]
    clock.advance(6)
    wait_until(lambda: unit_client.counts() == (2, 0))
    assert unit_client.bodies() == ["second"]


@pytest.mark.rule("IF-34")
def test_higher_priority_does_not_overtake_unit_head(unit_client: Client) -> None:
    unit_client.send(unit_message("a", priority=1), unit_message("b", priority=9), unit_message("other", "v", priority=5))
    assert unit_client.bodies() == ["other", "a"]


@pytest.mark.rule("IF-34")
def test_unit_order_survives_insertion_pause(unit_client: Client, connect: Connect, url: str, clock: ManualClock) -> None:
    transacted = connect(url, clock, transacted=True)
    unit_client.send(unit_message("head"))
    transacted.send(unit_message("second"), unit_message("third"))
    unit_client.admin.pause_insertion("q")
    transacted.commit()
    assert unit_client.counts() == (1, 2)
    receiver, arrivals = unit_client.take(1, hand_over=True)
    receiver.settle(arrivals, RETRY)
    receiver.close(None)
    unit_client.session.flush(None)
    assert unit_client.counts() == (0, 3)
    unit_client.admin.resume_insertion("q")
    assert unit_client.bodies() == ["head"]
    assert unit_client.states() == [("visible", 1), ("ordered", 0), ("ordered", 0)]


@pytest.mark.rule("IF-34")
@pytest.mark.parametrize("value", [1, True, 1.5, ""])
def test_unit_property_can_have_any_type(unit_client: Client, value: Any) -> None:
    unit_client.send(content("a", properties={"unit": value}), content("b", properties={"unit": value}), unit_message("c", "other"))
    assert unit_client.bodies() == ["a", "c"]


@pytest.mark.rule("IF-34")
def test_unit_head_matching_no_selector_is_reported_once(unit_client: Client, clock: ManualClock, events: list[Event]) -> None:
    unit_client.send(unit_message("head", message_id="ID:head"), unit_message("second", type="wanted"))
    _, sink = unit_client.receiver(demand=1, selector="JMSType = 'wanted'")

    def blocked() -> list[dict[str, Any]]:
        return [event.fields for event in events if event.name == "unit_blocked"]

    clock.advance(31)
    wait_until(lambda: len(blocked()) == 1)
    assert (blocked()[0]["unit"], blocked()[0]["message_id"], blocked()[0]["queue"]) == ("u", "ID:head", "q")
    for _ in range(3):
        clock.advance(31)
        unit_client.session.flush(None)
    assert len(blocked()) == 1
    receiver, arrivals = unit_client.take(1)
    receiver.settle(arrivals, ACCEPT)
    sink.wait(1)


@pytest.mark.rule("IF-34")
def test_unit_is_not_reported_as_blocked_if_it_has_one_message_or_the_queue_is_paused(
    unit_client: Client, clock: ManualClock, events: list[Event]
) -> None:
    unit_client.send(unit_message("alone"))
    unit_client.receiver(demand=1, selector="JMSType = 'wanted'")
    clock.advance(31)
    unit_client.session.flush(None)
    unit_client.admin.pause_consumption("q")
    unit_client.send(unit_message("behind"))
    clock.advance(31)
    unit_client.session.flush(None)
    assert [event.name for event in events if event.name == "unit_blocked"] == []


@pytest.mark.rule("IF-34")
def test_deleting_from_middle_of_unit_keeps_order(unit_client: Client) -> None:
    unit_client.send(*(unit_message(str(number), message_id=f"ID:{number}") for number in range(5)))
    unit_client.admin.pause_consumption("q")
    assert unit_client.admin.delete("q", message_ids=["ID:2", "ID:0"]).done == ("ID:0", "ID:2")
    unit_client.admin.resume_consumption("q")
    receiver, sink = unit_client.receiver(demand=5)
    for number in range(3):
        sink.wait(number + 1)
        receiver.settle(sink.arrivals[-1:], ACCEPT)
    assert sink.bodies == ["1", "3", "4"]


@pytest.mark.rule("IF-34")
def test_drain_removes_whole_unit(unit_client: Client) -> None:
    unit_client.send(*(unit_message(str(number)) for number in range(5)))
    unit_client.admin.pause_consumption("q")
    assert len(unit_client.admin.drain("q").done) == 5
    assert unit_client.counts() == (0, 0)
    unit_client.send(unit_message("new"))
    assert unit_client.bodies() == ["new"]


@pytest.mark.rule("IF-34")
def test_unit_order_survives_restart(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.admin.create_queue("q", unit_of_order="unit")
    client.send(unit_message("a"), unit_message("b"), unit_message("c", "v"))
    client.transport.close(None)
    again = connect(url)
    assert again.bodies() == ["a", "c"]
    receiver, sink = again.receiver(demand=5)
    sink.wait(2)
    receiver.settle(sink.arrivals, ACCEPT)
    sink.wait(3)
    assert sink.bodies == ["a", "c", "b"]


@pytest.mark.rule("IF-34")
def test_unit_order_holds_across_sessions(client: Client, url: str) -> None:
    """Two consumers prefetch, but only one of them holds a message of a given unit at a time."""
    client.admin.create_queue("q", unit_of_order="unit")
    number = 40
    client.send(*(unit_message(f"{unit}{each:02}", unit) for each in range(number) for unit in "ab"))
    received: list[str] = []
    with connect_public(url) as connection:
        sessions = [connection.create_session() for _ in range(2)]
        for session in sessions:
            session.create_consumer("q", prefetch=5, listener=lambda message: received.append(message.text or ""))
        wait_until(lambda: len(received) == 2 * number)
        for session in sessions:
            session.close()
    for unit in "ab":
        assert [body for body in received if body[0] == unit] == [f"{unit}{each:02}" for each in range(number)]
    assert client.counts() == (0, 0)


@pytest.mark.rule("IF-34")
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_transaction_holds_unit_head_until_it_ends(client: Client, url: str, end: str) -> None:
    client.admin.create_queue("q", unit_of_order="unit")
    client.send(unit_message("head"), unit_message("second"))
    with connect_public(url) as connection, connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("q")
        first = consumer.receive(5)
        assert first is not None
        assert first.text == "head"
        assert consumer.receive(0.05) is None
        getattr(session, end)()
        again = consumer.receive(5)
        assert again is not None
        assert (again.text, again.delivery_count) == (("second", 1) if end == "commit" else ("head", 2))
        session.commit()


@pytest.mark.rule("IF-34")
def test_existing_units_keep_order_after_setting_is_removed(unit_client: Client) -> None:
    """Messages that wait behind a head when `unit_of_order` is removed are still delivered in order, without a new request."""
    unit_client.send(*(unit_message(str(number)) for number in range(3)))
    receiver, sink = unit_client.receiver(demand=10)
    sink.wait(1)
    unit_client.admin.create_queue("q")
    unit_client.send(unit_message("new"))
    sink.wait(2)
    assert sink.bodies == ["0", "new"]
    for number in (1, 2):
        receiver.accept(sink.arrivals[-1] if number == 2 else sink.arrivals[0])
        sink.wait(number + 2)
    assert sink.bodies == ["0", "new", "1", "2"]
    unit_client.admin.create_queue("q", unit_of_order="unit")
    unit_client.send(unit_message("x"), unit_message("y"))
    receiver.accept(sink.arrivals[-1])  # the earlier head still blocks its unit after the setting is restored
    sink.wait(5)
    assert sink.bodies[-1] == "x"


@pytest.mark.parametrize("selector", [None, "unit IS NOT NULL"])
def test_successor_of_expired_head_keeps_its_position(unit_client, clock, selector):
    unit_client.send(unit_message("a1", "a", expiration=clock.wall() + 5), unit_message("a2", "a"), unit_message("b1", "b"))
    clock.jump_wall(6)
    _, sink = unit_client.receiver(demand=2, selector=selector)
    sink.wait(2)
    assert sink.bodies == ["a2", "b1"]
