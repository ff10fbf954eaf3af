"""Tests dead-letter sends that block, for example because the error destination is full.

Other messages of the trigger are not delayed, the original message is settled only after the send is confirmed, and no message is
lost (TR-45, TR-57, TR-61, TR-62).
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from jmsclient import Delivery, Message, Session, Status, TriggerOptions, Worker, connect
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ResourceAllocationError, SendError
from jmsclient.events import Event
from jmsclient.history import Reply, State
from jmsclient.history.commands import Command, Complete, Release, Renew
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend, TestBroker
from jmsclient.transport.contract import Verb
from jmsclient.trigger.sending.dead_letters import CAPACITY_TIMEOUT, DeadLetterSender
from jmsclient.trigger.state.stop import STOPPING
from tests.support.recorded import named, verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"
ERRORS = "queue:///errors"
WithManualClock = Callable[[Worker], Worker]


class CommandRecordingHistory(MemoryHistory):
    """An in-memory history that records the commands it receives."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands: list[Command] = []

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        self.commands += commands
        return super().exchange(commands)

    def count_commands(self, kind: type[Command], id_: str) -> int:
        return sum(isinstance(command, kind) and command.id == id_ for command in self.commands)


def message(uuid: str, body: str = "bad") -> Message:
    return Message(body, properties={"uuid": uuid})


@pytest.fixture
def history(clock: ManualClock) -> CommandRecordingHistory:
    return CommandRecordingHistory(clock=clock)


@pytest.fixture
def full_broker() -> Iterator[TestBroker]:
    """Provide a broker whose error queue is full, so that a send to that queue blocks."""
    with TestBroker() as broker, connect(broker.url) as connection:
        connection.administration.create_queue("errors", messages_maximum=1)
        broker.send(ERRORS, "it was here before")
        yield broker


# -- while a dead letter is being sent -------------------------------------------------------------------------------


@pytest.mark.rule("TR-45")
def test_blocked_dead_letter_does_not_block_other_messages(full_broker: TestBroker) -> None:
    history = CommandRecordingHistory()
    proceed = threading.Event()
    ran: list[str] = []
    worker = Worker(full_broker.url, history=history)

    @worker.trigger(Q, concurrency=2, error_destination=ERRORS, lease=0.3)
    def book(body: str) -> None:
        ran.append(body)
        if body == "bad":
            raise ValueError("not today")
        if body == "long":
            assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        full_broker.send(Q, message("1"))
        wait_until(lambda: history.count_commands(Release, "1"))
        full_broker.send(Q, message("2", "long"))
        wait_until(lambda: "long" in ran)
        before = history.count_commands(Renew, "2")
        for number in range(3):
            full_broker.send(Q, message(f"good-{number}", "good"))
        wait_until(lambda: trigger.counters["completed"] == 3)
        wait_until(lambda: history.count_commands(Renew, "2") >= before + 3)
        trigger.suspend()
        wait_until(lambda: trigger.state == "suspended")
        trigger.resume()
        assert history.count_commands(Complete, "1") == 0, "completed before the dead letter was confirmed"
        assert full_broker.receive(ERRORS, 10.0).body == "it was here before"  # type: ignore[union-attr]
        assert full_broker.receive(ERRORS, 10.0).body == "bad"  # type: ignore[union-attr]
        wait_until(lambda: trigger.counters["completed"] == 4)
        proceed.set()
        wait_until(lambda: trigger.counters["completed"] == 5)
        assert full_broker.messages(Q) == []
        assert trigger.counters["dead_lettered"] == 1
    assert Counter(ran) == {"good": 3, "bad": 1, "long": 1}


@pytest.mark.rule("TR-37")
def test_sending_a_dead_letter_does_not_commit_the_sends_of_a_running_handler(full_broker: TestBroker) -> None:
    """The failed message and the running handler share one lane, and so one transaction. A commit for the dead letter would also
    commit sends that the handler later rolls back.
    """
    holds, sends, raises, hold = (threading.Event() for _ in range(4))
    worker = Worker(full_broker.url, history="memory:")

    @worker.trigger(Q, concurrency=2, transacted=True, error_destination=ERRORS, on_error="dead_letter")
    def book(body: str, session: Session, delivery: Delivery) -> None:
        if body == "hold":  # keeps the other lane busy
            holds.set()
            assert hold.wait(60)
        elif body == "bad":
            raise ValueError("not today")
        elif delivery.attempt == 1 and not sends.is_set():
            session.create_producer("queue:///invoices").send(body)
            sends.set()
            assert raises.wait(60)
            session.rollback()

    with worker:
        full_broker.send(Q, "hold")
        assert holds.wait(30)
        full_broker.send(Q, "bad")
        wait_until(lambda: worker.triggers[Q].counters["failed"] == 1)
        for number in range(6):  # some of these messages wait in the busy lane's prefetch window
            full_broker.send(Q, f"good {number}")
        assert sends.wait(30)
        full_broker.receive(ERRORS, 10.0)
        wait_until(lambda: worker.triggers[Q].counters["dead_lettered"] == 1)
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        # Force another loop iteration, so that the iteration that completed the message has ended.
        for lane in worker.triggers[Q]._lanes:
            lane.pipeline.poll_decided()
        wait_until(lambda: not any(lane.pipeline._requests for lane in worker.triggers[Q]._lanes))
        assert full_broker.messages("queue:///invoices") == []
        raises.set()
        hold.set()
        wait_until(lambda: full_broker.messages(Q) == [])
        assert full_broker.messages("queue:///invoices") == []


@pytest.mark.rule("TR-62")
def test_serial_trigger_waits_for_pending_dead_letter(full_broker: TestBroker) -> None:
    """If the send fails, the message is released and must still run before later messages."""
    ran: list[str] = []
    history = CommandRecordingHistory()
    worker = Worker(full_broker.url, history=history)

    @worker.trigger(Q, error_destination=ERRORS)
    def book(body: str) -> None:
        ran.append(body)
        if body == "bad":
            raise ValueError("not today")

    with worker:
        trigger = worker.triggers[Q]
        full_broker.send(Q, message("1"))
        full_broker.send(Q, message("2", "good"))
        wait_until(lambda: history.count_commands(Release, "1"))
        trigger.suspend()  # the blocked send does not occupy the pipeline thread
        wait_until(lambda: trigger.state == "suspended")
        trigger.resume()
        assert ran == ["bad"]
        full_broker.receive(ERRORS, 10.0)
        wait_until(lambda: ran == ["bad", "good"])
        wait_until(lambda: trigger.counters["completed"] == 2)


@pytest.mark.slow
@pytest.mark.rule("TR-45")
def test_paused_error_destination_delays_only_failed_messages() -> None:
    """The embedded broker refuses the send immediately. The trigger retries it after a delay and not in a busy loop."""
    worker = Worker(history="memory:")

    @worker.trigger(Q, concurrency=2, error_destination=ERRORS)
    def book(body: str) -> None:
        if body == "bad":
            raise ValueError("not today")

    with TestBroker(worker) as broker, connect(broker.url) as connection:
        trigger = worker.triggers[Q]
        connection.administration.create_queue("errors")
        connection.administration.pause_production(ERRORS)
        broker.send(Q, message("1"))
        wait_until(lambda: trigger.counters["failed"] == 1)
        for number in range(3):
            broker.send(Q, message(f"good-{number}", "good"))
        wait_until(lambda: trigger.counters["completed"] == 3)
        assert (trigger.counters["dead_lettered"], broker.messages(ERRORS)) == (0, [])
        connection.administration.resume_production(ERRORS)
        wait_until(lambda: trigger.counters["dead_lettered"] == 1)
        assert [letter.body for letter in broker.messages(ERRORS)] == ["bad"]
        wait_until(lambda: broker.messages(Q) == [])
        assert trigger.counters["failed"] == 1


@pytest.mark.rule("TR-67")
@pytest.mark.parametrize("concurrency", [1, 2])
def test_refused_dead_letter_is_resent_after_delay(
    backend: ScriptedBackend,
    history: CommandRecordingHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
    concurrency: int,
) -> None:
    """The original stays unsettled, so it uses up none of the provider's delivery limit."""
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=concurrency, error_destination=ERRORS)
    def book(body: str) -> None:
        raise ValueError("not today")

    with worker:
        trigger = worker.triggers[Q]
        backend.refuse_sends(SendError("it is closed", unsent=("1",)))
        backend.deliver(Q, message("1"))
        wait_until(lambda: trigger.pipeline._parts.policy_runner.deadlines())
        clock.advance(1.0)
        wait_until(lambda: len(named(events, "dead_letter_failed")) == 2)
        wait_until(lambda: trigger.pipeline._parts.policy_runner.deadlines())
        assert verbs(backend) == []
        backend.refuse_sends(None)
        clock.advance(2.0)
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
        assert (trigger.counters["failed"], trigger.counters["dead_lettered"]) == (1, 1)
    assert len(backend.waiting(ERRORS)) == 1
    assert history.lookup(Q, "1", source="uuid").state is State.COMPLETED  # type: ignore[union-attr]


@pytest.mark.rule("TR-45")
def test_message_redelivered_while_its_dead_letter_is_being_sent_is_a_duplicate(
    backend: ScriptedBackend, history: CommandRecordingHistory, with_manual_clock: WithManualClock
) -> None:
    """The second delivery finds the state `failed`, as it would after a crash, but must not send a second dead letter."""
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, error_destination=ERRORS)
    def book(body: str) -> None:
        raise ValueError("not today")

    with worker:
        trigger = worker.triggers[Q]
        backend.hold_confirmations()
        backend.deliver(Q, message("1"))
        wait_until(lambda: len(backend.waiting(ERRORS)) == 1)
        backend.deliver(Q, message("1"))
        wait_until(lambda: trigger.counters["in_progress"] == 1)
        assert backend.settlements == []
        backend.release_confirmations()
        wait_until(lambda: trigger.counters["duplicate"] == 1)  # without advancing the clock
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT] * 2)
    assert len(backend.waiting(ERRORS)) == 1


@pytest.mark.rule("TR-56")
def test_finished_resolver_does_not_time_out_during_dead_letter_send(
    backend: ScriptedBackend,
    history: CommandRecordingHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
) -> None:
    history.claim(Q, "1", source="uuid", lease=0.0)
    worker = with_manual_clock(Worker(backend.url, history=history))
    options = TriggerOptions(resolver_timeout=5.0)

    @worker.trigger(
        Q,
        concurrency=2,
        in_doubt="dead_letter",
        error_destination=ERRORS,
        resolver=lambda request: Status.IN_DOUBT,
        options=options,
    )
    def book(body: str) -> None:
        if body == "bad":
            pytest.fail("it must not run")

    with worker:
        backend.hold_confirmations()
        backend.deliver(Q, message("1"))
        wait_until(lambda: len(backend.waiting(ERRORS)) == 1)
        clock.advance(6.0)
        backend.deliver(Q, message("2", "good"))
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 1)
        backend.release_confirmations()
        wait_until(lambda: len(backend.settlements) == 2)
    assert named(events, "resolver_timed_out") == []
    assert len(backend.waiting(ERRORS)) == 1


# -- stopping and disabling ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("concurrency", [1, 2])
def test_dead_letter_unsent_at_stop_is_sent_by_next_worker(full_broker: TestBroker, concurrency: int) -> None:
    """The original message is redelivered. The second worker sends one dead letter and does not run the handler again."""
    history = CommandRecordingHistory()
    ran: list[int] = []

    def book(delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)
        raise ValueError("not today")

    first, second = Worker(full_broker.url, history=history), Worker(full_broker.url, history=history)
    for worker in (first, second):
        worker.trigger(Q, concurrency=concurrency, error_destination=ERRORS)(book)
    with first:
        full_broker.send(Q, message("1"))
        wait_until(lambda: history.count_commands(Release, "1"))
        started_at = time.monotonic()
        report = first.stop(0.2)
        assert time.monotonic() - started_at < CAPACITY_TIMEOUT / 2
    assert [(trigger_report.finished, trigger_report.unfinished) for trigger_report in report.triggers] == [(0, 1)]
    assert not report.clean
    assert [message.body for message in full_broker.messages(Q)] == ["bad"]
    full_broker.receive(ERRORS, 10.0)
    with second:
        wait_until(lambda: second.triggers[Q].counters["completed"] == 1)
        assert [letter.body for letter in full_broker.messages(ERRORS)] == ["bad"]
        assert full_broker.messages(Q) == []
    assert ran == [1]


def test_stop_waits_for_dead_letter_confirmation(
    backend: ScriptedBackend, history: CommandRecordingHistory, with_manual_clock: WithManualClock, clock: ManualClock
) -> None:
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, error_destination=ERRORS)
    def book(body: str) -> None:
        raise ValueError("not today")

    with worker:
        backend.hold_confirmations()
        backend.deliver(Q, message("1"))
        wait_until(lambda: len(backend.waiting(ERRORS)) == 1)
        pipeline = worker.triggers[Q].pipeline
        worker.request_stop(10.0)
        wait_until(lambda: pipeline._stop.phase >= STOPPING)
        backend.release_confirmations()
        report = worker.stop(10.0)
    assert report.clean
    assert verbs(backend) == [Verb.ACCEPT]
    assert history.lookup(Q, "1", source="uuid").state is State.COMPLETED  # type: ignore[union-attr]


@pytest.mark.rule("TR-61")
def test_message_is_completed_if_its_dead_letter_is_confirmed_after_trigger_is_disabled(
    backend: ScriptedBackend, history: CommandRecordingHistory, with_manual_clock: WithManualClock, events: list[Event]
) -> None:
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, error_destination=ERRORS)
    def book(body: str) -> None:
        raise ValueError("not today")

    with worker:
        trigger = worker.triggers[Q]
        backend.hold_confirmations()
        backend.deliver(Q, message("1"))
        wait_until(lambda: len(backend.waiting(ERRORS)) == 1)
        assert trigger.disable(0.0) == 1
        assert len(backend.waiting(Q)) == 1
        backend.release_confirmations()
        wait_until(lambda: len(named(events, "stale_acknowledge")) == 1)
        trigger.enable()
        wait_until(lambda: trigger.counters["duplicate"] == 1)
    assert len(backend.waiting(ERRORS)) == 1


# -- DeadLetterSender ------------------------------------------------------------------------------------------------


class GatedSend:
    """A send function for `DeadLetterSender` that blocks until `allowed` is set and records its arguments."""

    def __init__(self) -> None:
        self.allowed = threading.Event()
        self.bodies: list[object] = []
        self.deadlines: list[float | None] = []
        self.error: BaseException | None = None

    def __call__(self, destination: Destination, message: Message, properties: dict[str, Any], deadline: float | None) -> None:
        assert self.allowed.wait(20)
        self.bodies.append(message.body)
        self.deadlines.append(deadline)
        if self.error is not None:
            raise self.error


@pytest.fixture
def gated_send() -> GatedSend:
    return GatedSend()


@pytest.mark.rule("TR-45")
def test_queued_dead_letters_time_out_together_and_their_callbacks_run_in_order(gated_send: GatedSend, clock: ManualClock) -> None:
    wakes: list[int] = []
    results: list[tuple[str, bool]] = []
    copies = DeadLetterSender("t", clock, gated_send, lambda: wakes.append(1))
    for body in ("a", "b", "c"):
        copies.send(parse_destination(ERRORS), [Message(body)], {}, lambda error, body=body: results.append((body, error is None)))
    clock.advance(20.0)
    copies.send(parse_destination(ERRORS), [Message("d"), Message("e")], {}, lambda error: results.append(("d, e", error is None)))
    gated_send.error = ResourceAllocationError("full")
    gated_send.allowed.set()
    wait_until(lambda: len(wakes) == 4)
    assert results == [], "callbacks should run only in tick()"
    copies.tick()
    assert results == [("a", False), ("b", False), ("c", False), ("d, e", False)]
    assert gated_send.bodies == ["a", "b", "c", "d"]
    deadline = 1000.0 + CAPACITY_TIMEOUT
    assert gated_send.deadlines == [deadline, deadline, deadline, deadline + 20.0]
    wait_until(lambda: not any(thread.name == "jmsclient-t-copies" for thread in threading.enumerate()))
    gated_send.error = None
    copies.send(parse_destination(ERRORS), [Message("f")], {}, lambda error: results.append(("f", error is None)))
    wait_until(lambda: len(wakes) == 5)
    copies.tick()
    assert results[-1] == ("f", True)


@pytest.mark.rule("TR-66")
def test_unexpected_sender_error_is_raised_in_pipeline(gated_send: GatedSend, clock: ManualClock) -> None:
    wakes: list[int] = []
    copies = DeadLetterSender("t", clock, gated_send, lambda: wakes.append(1))
    gated_send.error = TypeError("a fault of ours")
    gated_send.allowed.set()
    copies.send(parse_destination(ERRORS), [Message("a")], {}, lambda error: pytest.fail("the callback must not run"))
    wait_until(lambda: wakes)
    with pytest.raises(TypeError, match="a fault of ours"):
        copies.tick()


def test_stopped_sender_does_not_send_queued_dead_letters(gated_send: GatedSend, clock: ManualClock) -> None:
    wakes: list[int] = []
    copies = DeadLetterSender("t", clock, gated_send, lambda: wakes.append(1))
    for body in ("a", "b"):
        copies.send(parse_destination(ERRORS), [Message(body)], {}, lambda error: None)
    wait_until(lambda: len(copies._waiting) == 1)
    copies.stop()
    gated_send.allowed.set()
    wait_until(lambda: not any(thread.name == "jmsclient-t-copies" for thread in threading.enumerate()))
    assert (gated_send.bodies, wakes) == (["a"], [1])
