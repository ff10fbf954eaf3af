"""Tests every cell of the pause table, for one queue and for the whole broker (docs/reference/in-flight.md, "Pauses")."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from jmsclient import connect
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import DestinationPausedError, IllegalStateError, ResourceAllocationError
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RETRY, Outcome, Verb
from jmsclient_embedded.pauses import PAUSE_TABLE, PAUSED_ERROR, Effect, PauseKind
from tests.support.embedded.client import Background, Client, Connect, content
from tests.support.embedded.invariants import check
from tests.support.waiting import wait_until


@dataclass
class PauseScenario:
    """A broker with a plain and a transacted client, and the pause under test. Each scenario calls `pause` at its own point."""

    connect: Connect
    url: str
    clock: ManualClock
    real_time: bool
    which: PauseKind
    everywhere: bool

    def __post_init__(self) -> None:
        self.client, self.transacted = self.new(), self.new(transacted=True)
        self.client.admin.create_queue("q")

    def new(self, **settings: bool) -> Client:
        return self.connect(self.url, SYSTEM_CLOCK if self.real_time else self.clock, **settings)

    def pause(self, which: PauseKind | None = None) -> None:
        assert getattr(self.client.admin, f"pause_{(which or self.which).value}")(None if self.everywhere else "q")

    def states(self, queue: str = "q") -> set[str]:
        return {state for state, _ in self.client.states(queue)}


def raises(call: Callable[[], object], *errors: type[Exception]) -> bool:
    try:
        call()
    except errors:
        return True
    return False


def plain_send(context: PauseScenario) -> str:
    context.pause()
    return PAUSED_ERROR if raises(lambda: context.client.send("a"), DestinationPausedError) else "works"


def transacted_send(context: PauseScenario) -> str:
    context.pause()
    failed = raises(lambda: context.transacted.send("a"), DestinationPausedError)
    context.transacted.commit()
    assert len(context.client.states()) == (0 if failed else 1)
    return PAUSED_ERROR if failed else "works"


def commit_of_an_earlier_send(context: PauseScenario) -> str:
    context.transacted.send("a", "b")
    context.pause()
    context.transacted.commit()
    (state,) = context.states()
    return state


def quota_waiter(context: PauseScenario) -> str:
    context.client.admin.create_queue("q", messages_maximum=1)
    context.client.send("a")
    receiver, arrivals = context.client.take(1)
    sending = Background(lambda: context.new().send("b", room=5.0))
    wait_until(lambda: context.client.stats().blocked_senders == 1)
    context.pause()
    receiver.settle(arrivals, ACCEPT)
    context.client.session.flush(None)
    if context.client.stats().blocked_senders:
        context.clock.advance(5.1)  # the send's timeout keeps running during the pause
        assert raises(sending.result, ResourceAllocationError)
        assert context.client.counts() == (0, 0)
        return "keeps waiting"
    sending.result()
    assert context.client.states() == [("visible", 0)]
    return "admitted"


def due_time(context: PauseScenario) -> str:
    context.client.send("delayed", content("unborn", delivery_time=context.clock.wall() + 5))
    receiver, arrivals = context.client.take(1)
    receiver.settle(arrivals, Outcome(verb=Verb.RETRY, delay=5.0))
    wait_until(lambda: context.states() == {"delayed"})
    context.pause()
    context.clock.advance(6)
    wait_until(lambda: "delayed" not in context.states())
    (state,) = context.states()
    assert len(context.client.states()) == 2
    return state


def requeue(context: PauseScenario) -> str:
    context.client.send("a", "b", "c", "d")
    transacted, recovers, closes, crashes = context.new(transacted=True), context.new(), context.new(), context.new()
    in_transaction, rolled_back = transacted.take(1, hand_over=True)
    receiver, recovered = recovers.take(1, hand_over=True)
    closes.take(1, hand_over=True)
    crashes.take(1, hand_over=True)
    context.pause()
    in_transaction.settle(rolled_back, ACCEPT)
    transacted.rollback()
    receiver.settle(recovered, RETRY)
    closes.session.close(None)
    crashes.transport.lose()
    wait_until(lambda: "receive" not in context.states())
    assert [count for _, count in context.client.states()] == [1, 1, 1, 1]
    (state,) = context.states()
    return state


def acknowledge(context: PauseScenario) -> str:
    context.client.send("a", "b")
    receiver, arrivals = context.client.take(1)
    in_transaction, others = context.transacted.take(1)
    context.pause()
    receiver.settle(arrivals, ACCEPT)
    in_transaction.settle(others, ACCEPT)
    context.transacted.commit()
    context.client.session.flush(None)
    return "works" if context.client.states() == [] else "does not"


def receive(context: PauseScenario) -> str:
    context.client.send("a", "b", "c")
    context.pause()
    with connect(context.url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q", prefetch=0)
        received = [consumer.receive(0.05), consumer.receive_no_wait()]
        check(context.client.broker)
        if received == [None, None]:
            assert context.client.states() == [("visible", 0)] * 3
            waiting = Background(consumer.receive)  # blocks until consumption is resumed
            wait_until(lambda: session._core.guard.active_thread)
            assert waiting.running
            context.client.admin.resume_consumption(None if context.everywhere else "q")
            message = waiting.result()
            assert (message.text, message.delivery_count) == ("a", 1)
            return "waits, then None"
        assert [message.text for message in received if message is not None] == ["a", "b"]
        return "works"


def listener(context: PauseScenario) -> str:
    context.client.send("a", "b")
    context.pause()
    received: list[str | None] = []
    with connect(context.url) as connection, connection.create_session() as session:
        session.create_consumer("q", listener=lambda message: received.append(message.text))
        if context.which is not PauseKind.CONSUMPTION:
            wait_until(lambda: received == ["a", "b"])
            return "fed"
        assert context.client.counts() == (2, 0)
        assert received == []
        context.client.admin.resume_consumption(None if context.everywhere else "q")
        wait_until(lambda: received == ["a", "b"])
        return "silent"


def browse(context: PauseScenario) -> str:
    context.client.send("a", "b", content("unborn", delivery_time=context.clock.wall() + 1e9))
    context.pause()
    return "works" if context.client.bodies() == ["a", "b"] else "does not"


def management(context: PauseScenario) -> str:
    context.client.admin.create_queue("elsewhere")
    context.client.send("a", "b", "c")
    if context.which is not PauseKind.CONSUMPTION:
        context.client.admin.pause_consumption("q")
    context.pause()
    ids = [info.message_id for info in context.client.admin.messages("q")]
    admin, before = context.client.admin, context.client.states()
    calls: list[Callable[[], object]] = [
        lambda: admin.delete("q", message_ids=[ids[0] or ""]),
        lambda: admin.move("q", "elsewhere", message_ids=[ids[1] or ""]),
        lambda: admin.drain("q"),
    ]
    rejections = [raises(call, IllegalStateError) for call in calls]
    if all(rejections):
        assert context.client.states() == before
        return "refused"
    assert not any(rejections)
    assert context.client.counts() == (0, 0)
    return "allowed"


def move_into(context: PauseScenario) -> str:
    admin = context.client.admin
    admin.create_queue("source")
    context.client.send("a", queue="source")
    context.pause()
    if not (context.everywhere and context.which is PauseKind.CONSUMPTION):
        admin.pause_consumption("source")
    if raises(lambda: admin.move("source", "q", "1 = 1"), DestinationPausedError, IllegalStateError):
        assert (context.client.counts("source"), context.client.counts("q")) == ((1, 0), (0, 0))
        return "refused"
    assert (context.client.counts("source"), context.client.counts("q")) == ((0, 0), (1, 0))
    return "works"


def redirect(context: PauseScenario) -> str:
    admin = context.client.admin
    admin.create_queue("failing", redelivery_limit=0, error_destination="q")
    admin.create_queue("expiring", expiration_policy="redirect", error_destination="q")
    context.client.send("a", queue="failing")
    context.client.send(content("b", expiration=context.clock.wall() + 5), queue="expiring")
    receiver, arrivals = context.client.take(1, "failing", hand_over=True)
    context.pause()
    receiver.settle(arrivals, RETRY)
    context.clock.advance(31)  # triggers the expiry scan (IF-33)
    wait_until(lambda: len(context.client.states("q")) == 2)
    (state,) = context.states()
    return state


SCENARIOS: dict[str, Callable[[PauseScenario], str]] = {
    "new plain send": plain_send,
    "send in a transaction": transacted_send,
    "commit of an earlier send": commit_of_an_earlier_send,
    "quota waiter gets room": quota_waiter,
    "delivery time comes / redelivery delay ends": due_time,
    "rollback, recover, close, crash": requeue,
    "ack / commit of a received message": acknowledge,
    "receive() / receive(t) / receive_no_wait()": receive,
    "listener": listener,
    "browse": browse,
    "move, delete, drain by management": management,
    "move into it": move_into,
    "redirect from another destination": redirect,
}
PUBLIC = (receive, listener)
"""The scenarios that use the public API and therefore need the system clock."""


def test_every_pause_table_row_has_a_scenario() -> None:
    assert list(SCENARIOS) == [row.event for row in PAUSE_TABLE]


@pytest.mark.parametrize("everywhere", [False, True], ids=["one queue", "whole broker"])
@pytest.mark.parametrize("which", PauseKind, ids=lambda pause: pause.value)
@pytest.mark.parametrize("row", PAUSE_TABLE, ids=lambda row: row.event)
def test_broker_behaviour_matches_pause_table(
    connect: Connect, url: str, clock: ManualClock, row: Effect, which: PauseKind, everywhere: bool
) -> None:
    scenario = SCENARIOS[row.event]
    context = PauseScenario(connect, url, clock, scenario in PUBLIC, which, everywhere)
    assert scenario(context) == getattr(row, which.value)
