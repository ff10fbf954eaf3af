"""Tests the management calls `move`, `delete`, `drain`, `recover_stuck` and `delete_destination` (IF-35, T17)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode
from jmsclient import connect as connect_public
from jmsclient.errors import (
    DestinationPausedError,
    IllegalStateError,
)
from jmsclient.events import Event
from jmsclient.testing import ManualClock
from jmsclient.transport.administration import ManagementResult
from jmsclient.transport.contract import ACCEPT, RETRY, Outcome, Verb
from jmsclient_embedded.local.administration import EmbeddedAdministration
from tests.support.embedded.client import Client, Connect, content, in_thread
from tests.support.waiting import wait_until


def ids(*bodies: str) -> tuple[str, ...]:
    return tuple(f"ID:{body}" for body in bodies)


def message_with_id(body: str, **settings: Any) -> Any:
    return content(body, message_id=f"ID:{body}", **settings)


@pytest.fixture
def every_state(timed_client: Client, connect: Connect, url: str, clock: ManualClock) -> Client:
    """Return a client whose queue has a message in each state that management can encounter. Consumption is paused."""
    timed_client.admin.create_queue("q", unit_of_order="unit", bytes_maximum=10_000)
    timed_client.admin.create_queue("target")
    timed_client.send(message_with_id("received"))
    timed_client.take(1, hand_over=True)
    timed_client.send(message_with_id("delayed"))
    other = connect(url, clock)
    receiver, arrivals = other.take(1, hand_over=True)
    receiver.settle(arrivals, Outcome(verb=Verb.RETRY, delay=1000.0))
    transacted = connect(url, clock, transacted=True)
    timed_client.send(message_with_id("accepted"))
    in_transaction, taken = transacted.take(1, hand_over=True)
    in_transaction.settle(taken, ACCEPT)
    timed_client.send(message_with_id("unborn", delivery_time=clock.wall() + 1000))
    timed_client.send(message_with_id("visible", properties={"unit": "u"}), message_with_id("ordered", properties={"unit": "u"}))
    transacted.send(message_with_id("uncommitted"))
    wait_until(lambda: timed_client.counts() == (2, 5))
    timed_client.admin.pause_consumption("q")
    return timed_client


UNHELD_IDS = ids("visible", "ordered", "delayed", "unborn")
REFUSED = {
    ("ID:received", "receive"),
    ("ID:accepted", "receive+transaction"),
    ("ID:uncommitted", "send+transaction"),
}


# -- move, delete, drain --------------------------------------------------------------------------------


@pytest.mark.rule("IF-35")
@pytest.mark.parametrize(
    "call",
    [
        lambda admin: admin.move("q", "target"),
        lambda admin: admin.delete("q", "1 = 1"),
        lambda admin: admin.delete("q", message_ids=[*UNHELD_IDS, *(message_id for message_id, _ in REFUSED)]),
        lambda admin: admin.drain("q"),
    ],
    ids=["move", "delete by selector", "delete by ids", "drain"],
)
def test_management_skips_held_and_uncommitted_messages(
    every_state: Client, call: Callable[[EmbeddedAdministration], ManagementResult]
) -> None:
    """Visible, ordered, delayed and scheduled messages are processed.

    Held and uncommitted messages are refused with their state.
    """
    result = call(every_state.admin)
    assert sorted(map(str, result.done)) == sorted(UNHELD_IDS)
    assert set(result.refused) == REFUSED
    assert sorted(state for state, _ in every_state.states()) == ["receive", "receive+transaction", "send+transaction"]
    stats = every_state.stats()
    assert stats.messages_moved + stats.messages_deleted == 4


@pytest.mark.rule("IF-35")
def test_move_preserves_content_order_and_delivery_time(every_state: Client, clock: ManualClock) -> None:
    every_state.admin.move("q", "target")
    target = every_state.admin.messages("target")
    assert [(info.message_id, info.state, info.delivery_count) for info in target] == [
        ("ID:delayed", "visible", 0),
        ("ID:visible", "visible", 0),
        ("ID:ordered", "visible", 0),
        ("ID:unborn", "delayed", 0),
    ]
    clock.advance(1001)
    wait_until(lambda: every_state.counts("target") == (4, 0))
    assert every_state.bodies("target") == ["delayed", "unborn", "visible", "ordered"]
    _, arrivals = every_state.take(4, "target")
    assert arrivals[3].content.properties()["unit"] == "u"


@pytest.mark.rule("IF-35")
def test_move_filters_by_selector_and_ids(client: Client) -> None:
    client.admin.create_queue("target")
    client.send(*(message_with_id(str(number), properties={"n": number}) for number in range(6)))
    client.admin.pause_consumption("q")
    assert client.admin.move("q", "target", "n >= 4").done == ids("4", "5")
    result = client.admin.move("q", "target", message_ids=["ID:0", "ID:nobody", "ID:4"])
    assert (result.done, result.refused) == (ids("0"), (("ID:4", "not there"), ("ID:nobody", "not there")))
    assert client.admin.move("q", "target", "n = 1", message_ids=["ID:1", "ID:2"]).done == ids("1")
    assert client.bodies("q") == ["2", "3"]
    assert client.bodies("target") == ["4", "5", "0", "1"]
    stats = client.stats()
    assert (stats.messages_moved, client.stats("target").messages_received) == (4, 4)


@pytest.mark.rule("IF-35")
def test_moved_message_reaches_waiting_consumer(client: Client) -> None:
    client.send(message_with_id("a"))
    client.admin.pause_consumption("q")
    receiver, sink = client.receiver("target", demand=1)
    client.admin.move("q", "target")
    sink.wait(1)
    assert sink.arrivals[0].content.message_id == "ID:a"
    receiver.settle(sink.arrivals, ACCEPT)


@pytest.mark.rule("IF-35")
def test_move_delete_and_drain_require_consumption_pause(client: Client) -> None:
    client.admin.create_queue("target")
    client.send(message_with_id("a"))
    before = client.stats()
    for call in (
        lambda: client.admin.move("q", "target"),
        lambda: client.admin.delete("q", message_ids=["ID:a"]),
        lambda: client.admin.drain("q"),
    ):
        with pytest.raises(IllegalStateError, match="pause_consumption"):
            call()
    assert client.stats() == before
    client.admin.pause_consumption()  # a broker-wide pause is also sufficient
    assert client.admin.drain("q").done == ("ID:a",)


@pytest.mark.rule("IF-35")
@pytest.mark.parametrize("which", ["production", "insertion"])
@pytest.mark.parametrize("everywhere", [False, True])
def test_move_to_paused_target_is_rejected(client: Client, which: str, everywhere: bool) -> None:
    client.admin.create_queue("target")
    client.send(message_with_id("a"))
    client.admin.pause_consumption("q")
    getattr(client.admin, f"pause_{which}")(None if everywhere else "target")
    with pytest.raises((DestinationPausedError, IllegalStateError)):
        client.admin.move("q", "target")
    assert (client.counts(), client.counts("target")) == ((1, 0), (0, 0))


@pytest.mark.rule("IF-35")
def test_management_changes_survive_restart(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.admin.create_queue("target")
    client.send(*map(message_with_id, "abcd"))
    client.admin.pause_consumption("q")
    client.admin.move("q", "target", message_ids=["ID:a", "ID:b"])
    client.admin.delete("q", message_ids=["ID:c"])
    client.transport.close(None)
    client = connect(url)
    assert (client.bodies("q"), client.bodies("target")) == (["d"], ["a", "b"])
    client.admin.delete_destination("target")
    client.transport.close(None)
    client = connect(url)
    assert [destination.name for destination in client.admin.destinations()] == ["q"]


# -- recover_stuck -------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-35")
@pytest.mark.parametrize(
    ("outcome", "left", "dead"),
    [
        ("retry", [("visible", 1), ("visible", 1)], 0),
        ("release", [("visible", 0), ("visible", 0)], 0),
        ("retry_elsewhere", [("visible", 1), ("visible", 1)], 0),
        ("accept", [], 0),
        ("dead_letter", [], 2),
    ],
)
@pytest.mark.parametrize("given", ["word", "outcome"])
def test_recover_stuck_settles_all_messages_of_owner(
    client: Client, events: list[Event], outcome: str, left: list[tuple[str, int]], dead: int, given: str
) -> None:
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    owner = client.admin.messages("q")[0].owner
    assert owner is not None
    assert client.admin.recover_stuck(owner, outcome if given == "word" else Outcome(verb=Verb(outcome))) == 2
    assert client.states() == left
    assert len(client.bodies("DLQ")) == dead
    before = client.stats()
    receiver.settle(arrivals, ACCEPT)  # a stale settlement only emits an event
    client.session.flush(None)
    assert client.stats() == before
    wait_until(lambda: sum(event.fields["count"] for event in events if event.name == "stale_settlement") == 2)


@pytest.mark.rule("IF-35")
def test_recover_stuck_settles_single_message_by_id(client: Client) -> None:
    client.send(message_with_id("a"), message_with_id("b"))
    receiver, arrivals = client.take(2, hand_over=True)
    assert client.admin.recover_stuck("ID:b") == 1
    assert client.states() == [("visible", 1), ("receive", 1)]
    receiver.settle(arrivals, RETRY)
    client.session.flush(None)
    assert client.states() == [("visible", 1), ("visible", 1)]


@pytest.mark.rule("IF-35")
def test_recover_stuck_accepts_session_as_owner(client: Client) -> None:
    """After the consumer closes, its session owns the unsettled messages (IF-9)."""
    client.send(message_with_id("a"))
    receiver, _ = client.take(1, hand_over=True)
    receiver.close(None)
    (info,) = client.admin.messages("q")
    assert str(info.owner).startswith("session-")
    assert client.admin.recover_stuck(str(info.owner), "release") == 1
    assert client.states() == [("visible", 0)]


@pytest.mark.rule("IF-35")
def test_recover_stuck_redelivers_and_ignores_late_settlement(client: Client, connect: Connect) -> None:
    client.send(message_with_id("a"))
    stuck, arrivals = client.take(1, hand_over=True)
    other = connect()
    receiver, sink = other.receiver(demand=1)
    client.admin.recover_stuck("ID:a", "retry")
    sink.wait(1)
    assert sink.arrivals[0].delivery_count == 2
    for outcome in (ACCEPT, RETRY, Outcome(verb=Verb.DEAD_LETTER)):
        arrivals[0].settled = False
        stuck.settle(arrivals, outcome)
    client.session.flush(None)
    assert client.counts() == (0, 1)
    receiver.settle(sink.arrivals, ACCEPT)
    other.session.flush(None)
    assert client.stats().messages_acknowledged == 1


@pytest.mark.rule("IF-35")
def test_recover_stuck_redelivers_message_of_hung_session(client: Client, url: str) -> None:
    client.send(message_with_id("a"))
    with connect_public(url) as connection, connection.create_session() as session, connection.create_session() as second:
        with connection.create_session(AcknowledgeMode.CLIENT) as stuck:
            message = stuck.create_consumer("q").receive(5)
            assert message is not None
            admin = connection.administration
            (info,) = admin.messages("q")
            assert admin.recover_stuck(str(info.owner)) == 1
            again = second.create_consumer("q").receive(5)
            assert again is not None
            assert again.delivery_count == 2
            stuck.acknowledge()
        assert session.create_consumer("q").receive_no_wait() is None
    assert client.counts() == (0, 0)
    assert client.stats().messages_acknowledged == 1


@pytest.mark.rule("IF-35")
def test_recover_stuck_applies_outcome_delay(timed_client: Client, clock: ManualClock) -> None:
    timed_client.send(message_with_id("a"))
    timed_client.take(1, hand_over=True)
    timed_client.admin.recover_stuck("ID:a", Outcome(verb=Verb.RELEASE, delay=5.0))
    assert timed_client.states() == [("delayed", 0)]
    clock.advance(6)
    wait_until(lambda: timed_client.states() == [("visible", 0)])


# -- creating and deleting destinations ------------------------------------------------------------------------------


def test_delete_destination_removes_all_messages(timed_client: Client, clock: ManualClock) -> None:
    timed_client.send("a", content("unborn", delivery_time=clock.wall() + 100), content("expiring", expiration=clock.wall() + 5))
    timed_client.admin.delete_destination("q")
    assert timed_client.admin.destinations() == []
    clock.advance(200)
    timed_client.session.flush(None)
    timed_client.send("new")
    assert timed_client.bodies() == ["new"]
    assert timed_client.stats().messages_received == 1


@pytest.mark.parametrize("state", ["consumer", "held", "uncommitted"])
def test_delete_destination_is_rejected_while_in_use(client: Client, connect: Connect, state: str) -> None:
    client.send("a")
    if state == "consumer":
        client.receiver()
    elif state == "held":
        receiver, _ = client.take(1)
        receiver.close(None)
    else:
        connect(transacted=True).send("b")
    before = client.states()
    with pytest.raises(IllegalStateError):
        client.admin.delete_destination("q")
    assert client.states() == before


def test_destinations_are_listed_by_uri(client: Client) -> None:
    client.send("a", queue="b q")
    client.admin.create_queue("a")
    client.admin.create_topic("t")
    client.receiver("topic:///u", kind="durable", name="d")
    assert [destination.address for destination in client.admin.destinations()] == [
        "queue:///a",
        "queue:///b%20q",
        "topic:///t",
        "topic:///u",
    ]


def test_messages_are_filtered_by_state_and_selector(every_state: Client) -> None:
    admin = every_state.admin
    assert next(info.message_id for info in admin.messages("q")) == "ID:visible"
    listed = {state: [info.message_id for info in admin.messages("q", state=state)] for state in ("visible", "ordered", "receive")}
    assert listed == {"visible": ["ID:visible"], "ordered": ["ID:ordered"], "receive": ["ID:received"]}
    assert {info.message_id for info in admin.messages("q", state="delayed")} == set(ids("delayed", "unborn"))
    assert [info.message_id for info in admin.messages("q", "unit = 'u'")] == ["ID:visible", "ID:ordered"]
    (received,) = admin.messages("q", state="receive")
    assert (received.delivery_count, received.size, received.priority, received.persistent) == (1, 8, 4, True)
    assert str(received.owner).startswith("consumer-")


@pytest.mark.parametrize("thread", ["main", "another"])
def test_send_racing_queue_deletion_is_not_lost(client: Client, thread: str) -> None:
    """The sender looked up the queue before the deletion. A confirmed message must end up in a new queue with the same name."""
    client.send("old")
    dispatch_queue = client.broker.dispatcher.queues["q"]
    client.admin.delete_destination("q")
    message = content("a")
    if thread == "main":
        assert client.broker.put(dispatch_queue, [message])
        client.session.flush(None)
        assert client.bodies() == ["a"]
    else:
        in_thread(lambda: _assert_put_fails(client, dispatch_queue, message))
        assert client.admin.destinations() == []


def _assert_put_fails(client: Client, dispatch_queue: Any, message: Any) -> None:
    assert client.broker.put(dispatch_queue, [message]) is False  # the sender then falls back to the slow path


def test_send_racing_deletion_does_not_recreate_temporary_queue(client: Client) -> None:
    destination = client.session.create_temporary("queue", None)
    dispatch_queue = client.broker.dispatcher.queues[destination.name]
    client.session.delete_temporary(destination, None)
    client.broker.put(dispatch_queue, [content("a")])
    client.session.flush(None)
    assert client.admin.destinations() == []
