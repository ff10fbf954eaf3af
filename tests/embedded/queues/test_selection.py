"""Tests selectors on the broker: a receiver gets its matches in order, and other messages keep their position (RA-8)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from jmsclient import Connection, connect
from jmsclient.destination import Queue
from jmsclient.errors import InvalidSelectorError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector import compile_selector
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, RETRY_ELSEWHERE, ReceiverSpec
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MessageState
from tests.support.embedded.invariants import check, check_queue
from tests.support.random_cases import tries
from tests.support.waiting import run_while_ticking

Client = Any
Connect = Callable[..., Any]


def coloured(body: str, colour: str, **headers: Any) -> PlainContent:
    return PlainContent(kind=MessageKind.TEXT, body=body, message_id=f"ID:{body}", properties={"colour": colour}, **headers)


def wait_for_bodies(sink: Any, count: int) -> list[str]:
    """Wait for `count` messages and return the bodies of all messages that have arrived."""
    return [str(arrival.content.body()) for arrival in sink.wait(count)]


# -- on the broker -------------------------------------------------------------------------------------------------------


def test_selector_delivers_matches_in_order_and_leaves_others(client: Client) -> None:
    client.send(*(coloured(str(number), "red" if number % 3 else "blue") for number in range(9)))
    blue, sink = client.receiver(selector="colour = 'blue'", demand=10)
    assert wait_for_bodies(sink, 3) == ["0", "3", "6"]
    client.send(coloured("9", "blue"), coloured("10", "red"), coloured("11", "blue"))
    assert wait_for_bodies(sink, 5) == ["0", "3", "6", "9", "11"]
    blue.settle(sink.arrivals, ACCEPT)
    _, arrivals = client.take(7)
    assert [arrival.content.body() for arrival in arrivals] == ["1", "2", "4", "5", "7", "8", "10"]
    assert len(client.states()) == 7


def test_selector_receiver_respects_demand(client: Client) -> None:
    client.send(*(coloured(str(number), "blue") for number in range(5)))
    blue, sink = client.receiver(selector="colour = 'blue'", demand=2)
    assert wait_for_bodies(sink, 2) == ["0", "1"]
    client.send(coloured("5", "red"))
    blue.request(1)
    assert wait_for_bodies(sink, 3) == ["0", "1", "2"]
    blue.drain(None)
    assert len(sink.arrivals) == 3
    check(client.broker)


def test_released_message_keeps_position_for_selector_receiver(client: Client) -> None:
    client.send(coloured("1", "red"), coloured("2", "blue"), coloured("3", "blue"), coloured("4", "red"), coloured("5", "blue"))
    blue, sink = client.receiver(selector="colour = 'blue'", demand=3)
    blue.settle(sink.wait(3)[:2], RELEASE)
    check(client.broker)
    blue.request(1)
    assert wait_for_bodies(sink, 4) == ["2", "3", "5", "2"]
    blue.close(None)
    client.session.close(None)
    again = client.transport.open_session(transacted=False, deadline=None)
    client.session = again
    _, arrivals = client.take(5)
    assert [arrival.content.body() for arrival in arrivals] == ["1", "2", "3", "4", "5"]


def test_receivers_with_different_selectors_split_the_queue(client: Client) -> None:
    _, blue = client.receiver(selector="colour = 'blue'", demand=100)
    _, red = client.receiver(selector="colour IN ('red', 'pink')", demand=100)
    colours = ["blue", "red", "green", "pink"] * 5
    client.send(*(coloured(str(number), colour) for number, colour in enumerate(colours)))
    _, rest = client.receiver(demand=100)
    assert wait_for_bodies(blue, 5) == [str(number) for number in range(20) if number % 4 == 0]
    assert wait_for_bodies(red, 10) == [str(number) for number in range(20) if number % 2 == 1]
    assert wait_for_bodies(rest, 5) == [str(number) for number in range(20) if number % 4 == 2]
    check(client.broker)


def test_selected_messages_remain_available_to_other_receivers(client: Client) -> None:
    client.receiver(selector="colour = 'blue'")
    client.send(coloured("1", "blue"), coloured("2", "blue"))
    _, arrivals = client.take(2)
    assert [arrival.content.body() for arrival in arrivals] == ["1", "2"]
    check(client.broker)


def test_selector_matches_headers_and_keeps_priority_order(client: Client) -> None:
    client.send(*(coloured(str(number), "blue", priority=number) for number in range(10)))
    _, sink = client.receiver(selector="JMSPriority BETWEEN 3 AND 5 AND JMSMessageID <> 'ID:4'", demand=5)
    assert wait_for_bodies(sink, 2) == ["5", "3"]


def test_selector_can_match_delivery_count(client: Client) -> None:
    client.send("1", "2")
    _, again = client.receiver(selector="JMSXDeliveryCount > 1", demand=5)
    first, arrivals = client.take(2, hand_over=True)
    first.settle(arrivals[:1], RETRY)
    first.settle(arrivals[1:], RELEASE)
    assert wait_for_bodies(again, 1) == ["1"]
    check(client.broker)


def test_retry_elsewhere_excludes_selector_receiver(client: Client) -> None:
    client.send(coloured("1", "blue"))
    blue, sink = client.receiver(selector="colour = 'blue'", demand=5)
    blue.settle(sink.wait(1), RETRY_ELSEWHERE)
    check(client.broker)
    _, other = client.receiver(selector="colour = 'blue'", demand=5)
    assert wait_for_bodies(other, 1) == ["1"]
    assert len(sink.arrivals) == 1


def test_selector_receiver_skips_expired_messages(connect: Connect) -> None:
    clock = ManualClock()
    client = connect(clock=clock)
    soon = clock.wall() + 5
    client.send(coloured("1", "blue", expiration=soon), coloured("2", "blue"), coloured("3", "blue", expiration=soon))
    blue, sink = client.receiver(selector="colour = 'blue'")
    clock.advance(6)
    blue.request(2)
    assert wait_for_bodies(sink, 1) == ["2"]
    assert client.admin.statistics("q").messages_current == 0
    check(client.broker)


def test_selector_is_evaluated_once_per_message(client: Client) -> None:
    client.send(*(coloured(str(number), "red") for number in range(20_000)))
    blue, sink = client.receiver(selector="colour = 'blue'")
    start = time.thread_time()
    for number in range(1_000):
        blue.request(1)
        client.send(coloured(f"b{number}", "blue"))
    assert len(sink.wait(1_000)) == 1_000
    assert time.thread_time() - start < 10  # evaluating on every request would take 20,000,000 evaluations
    blue.settle(sink.arrivals, ACCEPT)
    _, arrivals = client.take(20_000)
    assert [arrival.content.body() for arrival in arrivals] == [str(number) for number in range(20_000)]


def test_selector_matches_stored_messages_after_restart(connect: Connect, url: str, tmp_path: Any) -> None:
    stored = f"{url}?store={tmp_path / 'broker.db'}"
    first = connect(stored)
    first.send(*(coloured(str(number), "blue" if number % 2 else "red", persistent=True) for number in range(6)))
    first.transport.close(None)
    again = connect(stored)
    _, sink = again.receiver(selector="colour = 'blue'", demand=9)
    assert wait_for_bodies(sink, 3) == ["1", "3", "5"]


def test_invalid_selector_is_rejected_and_blank_selector_ignored(client: Client) -> None:
    sink = client.receiver()[1]
    with pytest.raises(InvalidSelectorError, match="column 10"):
        client.session.open_receiver(ReceiverSpec(destination=Queue("q"), selector="load = 1 AMD x"), sink, None)
    client.send("1")
    _, sink = client.receiver(selector="  ", demand=1)
    assert wait_for_bodies(sink, 1) == ["1"]


# -- the queue compared with a plain list ----------------------------------------------------------------------------

SELECTORS = (None, "colour = 'blue'", "colour <> 'red' AND JMSPriority > 4", "JMSXDeliveryCount > 1", "nope = 1")
WALL = 1_000.0


class SelectionMachine(RuleBasedStateMachine):
    """A state machine in which owners with and without selectors take from one queue. A linear search gives the expected result."""

    @initialize()
    def open(self) -> None:
        self.queue = MessageQueue("q", QueueSettings())
        self.selectors = [compile_selector(text) for text in SELECTORS]
        self.owners = [MessageOwner(self.queue, number, str(number), selector) for number, selector in enumerate(self.selectors)]
        self.queue.owners.update(enumerate(self.owners))
        self.attached: set[int] = set()
        self.entries: list[QueueEntry] = []
        self.excluded: set[tuple[int, int]] = set()
        self.wall = WALL

    @rule(number=st.integers(1, len(SELECTORS) - 1))
    def attach_or_detach(self, number: int) -> None:
        selection = self.owners[number].selection
        assert selection is not None
        if number in self.attached:
            self.queue.end_selection(selection)
            self.attached.remove(number)
            self.owners[number] = self.queue.owners[number] = MessageOwner(self.queue, number, str(number), self.selectors[number])
            for entry in self._in(MessageState.RECEIVE):
                if entry.owner is not None and entry.owner.number == number:
                    entry.owner.held.pop(entry.sequence)
                    entry.owner = self.owners[number]
                    entry.owner.held[entry.sequence] = entry
        else:
            self.queue.begin_selection(selection)
            self.attached.add(number)

    @rule(
        colours=st.lists(st.sampled_from(["red", "blue", "green"]), max_size=4),
        priority=st.sampled_from([4, 4, 7]),
        time_to_live=st.sampled_from([None, None, 3.0]),
    )
    def add(self, colours: list[str], priority: int, time_to_live: float | None) -> None:
        for colour in colours:
            expiration = None if time_to_live is None else self.wall + time_to_live
            self.entries.append(QueueEntry(len(self.entries) + 1, coloured("", colour, priority=priority, expiration=expiration)))
        self.queue.add(self.entries[len(self.entries) - len(colours) :], self.wall)

    @rule(number=st.integers(0, len(SELECTORS) - 1), max_count=st.integers(1, 4))
    def take(self, number: int, max_count: int) -> None:
        if number and number not in self.attached:
            return
        expect = []
        for entry in sorted(self._in(MessageState.VISIBLE), key=lambda message: (-message.priority, message.sequence)):
            alive = entry.expires_at is None or entry.expires_at > self.wall
            selector = self.selectors[number]
            selected = selector is None or selector(entry.content, entry.count + 1)
            if alive and selected and (number, entry.sequence) not in self.excluded and len(expect) < max_count:
                expect.append(entry.sequence)
        granted, expired = self.queue.take(self.owners[number], max_count, self.wall)
        assert [entry.sequence for entry in granted] == expect
        assert all(entry.expires_at is not None and entry.expires_at <= self.wall for entry in expired)

    def _in(self, state: MessageState) -> list[QueueEntry]:
        return [entry for entry in self.entries if entry.state is state]

    @precondition(lambda self: self._in(MessageState.RECEIVE))
    @rule(data=st.data(), verb=st.sampled_from(["accept", "release", "retry", "elsewhere", "later"]))
    def settle(self, data: st.DataObject, verb: str) -> None:
        entries = data.draw(st.lists(st.sampled_from(self._in(MessageState.RECEIVE)), min_size=1, max_size=4, unique=True))
        if verb == "accept":
            self.queue.accept(entries)
            return
        if verb == "elsewhere":
            self.excluded |= {(entry.owner.number, entry.sequence) for entry in entries if entry.owner is not None}
        delay = 1.0 if verb == "later" else 0.0
        self.queue.requeue(entries, counted=verb != "release", now=self.wall, delay=delay, exclude_owner=verb == "elsewhere")

    @rule(seconds=st.sampled_from([0.5, 2.0]), scan=st.booleans())
    def time(self, seconds: float, scan: bool) -> None:
        self.wall += seconds
        self.queue.release_due(self.wall, self.wall)
        if scan:
            self.queue.expire(self.wall)

    @invariant()
    def invariants_hold(self) -> None:
        if hasattr(self, "queue"):
            check_queue(self.queue, self.owners)


SelectionMachine.TestCase.settings = settings(max_examples=tries(60), stateful_step_count=30, deadline=None)
TestSelectionAgainstList = SelectionMachine.TestCase


# -- through a session -------------------------------------------------------------------------------------------------------


@pytest.fixture
def connection(url: str) -> Any:
    with connect(url) as connection:
        yield connection


def test_consumer_with_selector_leaves_other_messages_queued(connection: Connection) -> None:
    session = connection.create_session()
    producer = session.create_producer("Q")
    for number in range(30):
        producer.send(str(number), properties={"load": number})
    heavy = session.create_consumer("Q", "load >= 20 OR load BETWEEN 5 AND 6")
    got = []
    while (message := heavy.receive_no_wait()) is not None:
        got.append(int(message.text or ""))
    assert got == [5, 6, *range(20, 30)]
    heavy.close()
    rest = session.create_consumer("Q")
    assert [int(message.text or "") for message in iter(rest.receive_no_wait, None)] == [*range(5), *range(7, 20)]


def test_receive_returns_none_when_no_message_matches(timed_connection: Connection, clock: ManualClock) -> None:
    session = timed_connection.create_session()
    session.create_producer("Q").send("x")
    consumer = session.create_consumer("Q", "nope = 1")
    assert consumer.receive_no_wait() is None
    assert run_while_ticking(clock, lambda: consumer.receive(0.05)) is None
