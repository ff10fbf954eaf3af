"""Tests `MessageQueue` against a small reference model, checking the invariants after each step (IF-7, IF-8)."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from jmsclient.message import MessageKind, PlainContent
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MessageState, allowed
from tests.support.embedded.invariants import check_queue
from tests.support.random_cases import tries

OWNERS = (1, 2, 3)


@dataclass
class ExpectedMessage:
    """The expected state of one message."""

    sequence: int
    priority: int
    expires_at: float | None
    state: MessageState
    due: tuple[str, float] | None = None
    count: int = 0
    owner: int | None = None
    excluded: set[int] = field(default_factory=set)


class QueueMachine(RuleBasedStateMachine):
    """A state machine that sends, takes, settles and advances time, and compares the queue with the model."""

    @initialize(limit=st.integers(-1, 2))
    def begin(self, limit: int) -> None:
        self.limit = limit
        self.queue = MessageQueue("q", QueueSettings())
        self.owners = {number: MessageOwner(self.queue, number, f"consumer-{number}") for number in OWNERS}
        self.queue.owners = self.owners
        self.now, self.wall = 50.0, 1000.0
        self.sequence = itertools.count(1)
        self.entries: dict[int, QueueEntry] = {}
        self.states: dict[int, MessageState | None] = {}
        self.model: dict[int, ExpectedMessage] = {}
        self.gone = 0

    def _create(self, priority: int, time_to_live: float | None) -> tuple[QueueEntry, ExpectedMessage]:
        sequence = next(self.sequence)
        expires_at = None if time_to_live is None else self.wall + time_to_live
        content = PlainContent(kind=MessageKind.TEXT, body="x" * (sequence % 7), priority=priority, expiration=expires_at)
        entry = QueueEntry(sequence, content)
        self.entries[sequence] = entry
        self.states[sequence] = None
        return entry, ExpectedMessage(sequence, priority, expires_at, MessageState.VISIBLE)

    @rule(
        priority=st.integers(3, 5),
        time_to_live=st.sampled_from([None, None, 0.5, 3.0, 8.0]),
        delivery_delay=st.sampled_from([None, None, -2.0, 1.0, 6.0]),
        number=st.integers(1, 3),
    )
    def send(self, priority: int, time_to_live: float | None, delivery_delay: float | None, number: int) -> None:
        for _ in range(number):
            entry, model = self._create(priority, time_to_live)
            if delivery_delay is not None:
                entry.content.delivery_time = self.wall + delivery_delay  # type: ignore[attr-defined]
                if delivery_delay > 0:
                    model.state, model.due = MessageState.DELAYED, ("wall", self.wall + delivery_delay)
            self.model[entry.sequence] = model
            self.queue.add([entry], self.wall)

    @rule(priority=st.integers(3, 5))
    def begin_send(self, priority: int) -> None:
        entry, model = self._create(priority, None)
        model.state = MessageState.SEND
        self.model[entry.sequence] = model
        self.queue.begin_send([entry])

    def _in(self, state: MessageState) -> list[int]:
        return [message.sequence for message in self.model.values() if message.state is state]

    @precondition(lambda self: self._in(MessageState.SEND))
    @rule(stored=st.booleans(), data=st.data())
    def end_send(self, stored: bool, data: st.DataObject) -> None:
        sequence = data.draw(st.sampled_from(self._in(MessageState.SEND)))
        if stored:
            self.queue.end_send([self.entries[sequence]], self.wall)
            self.model[sequence].state = MessageState.VISIBLE
        else:
            self.queue.fail_send([self.entries[sequence]])
            del self.model[sequence]

    @rule(owner=st.sampled_from(OWNERS), max_count=st.integers(1, 4))
    def take(self, owner: int, max_count: int) -> None:
        granted, expired = self.queue.take(self.owners[owner], max_count, self.wall)
        visible = sorted(
            (self.model[number] for number in self._in(MessageState.VISIBLE)),
            key=lambda message: (-message.priority, message.sequence),
        )
        expect: list[int] = []
        for message in visible:
            if len(expect) == max_count:
                break
            if message.expires_at is not None and message.expires_at <= self.wall:  # expires even for an excluded owner
                del self.model[message.sequence]
                self.gone += 1
                continue
            if owner in message.excluded:
                continue
            message.state, message.owner = MessageState.RECEIVE, owner
            expect.append(message.sequence)
        assert [entry.sequence for entry in granted] == expect
        assert all(entry.state is MessageState.GONE for entry in expired)

    @precondition(lambda self: self._in(MessageState.RECEIVE))
    @rule(
        data=st.data(),
        verb=st.sampled_from(["accept", "release", "retry", "retry_elsewhere", "dead_letter"]),
        delay=st.sampled_from([0.0, 0.0, 1.5]),
    )
    def settle(self, data: st.DataObject, verb: str, delay: float) -> None:
        sequences = data.draw(st.lists(st.sampled_from(self._in(MessageState.RECEIVE)), min_size=1, max_size=3, unique=True))
        entries = [self.entries[number] for number in sequences]
        if verb == "accept":
            self.queue.accept(entries)
        elif verb == "dead_letter":
            self.queue.reject(entries, counted=True)
            self.queue.stats.moved += len(entries)
        else:
            counted = verb != "release"
            exceeded = self.queue.requeue(
                entries, counted=counted, now=self.now, delay=delay, exclude_owner=verb == "retry_elsewhere", limit=self.limit
            )
            self.queue.stats.moved += len(exceeded)
            for message in (self.model[sequence] for sequence in sequences):
                message.count += counted
                if verb == "retry_elsewhere":
                    assert message.owner is not None
                    message.excluded.add(message.owner)
                message.owner = None
                message.state, message.due = (
                    (MessageState.DELAYED, ("now", self.now + delay)) if delay else (MessageState.VISIBLE, None)
                )
            exceeding = [sequence for sequence in sequences if counted and 0 <= self.limit < self.model[sequence].count]
            assert [entry.sequence for entry in exceeded] == exceeding
            sequences = exceeding
        for sequence in sequences:
            del self.model[sequence]
            self.gone += 1

    @rule(seconds=st.sampled_from([0.0, 0.7, 2.0, 5.0]), step=st.sampled_from([0.0, 0.0, -3600.0, 3600.0]))
    def time(self, seconds: float, step: float) -> None:
        self.now += seconds
        self.wall += seconds + step
        self.queue.release_due(self.now, self.wall)
        for message in self.model.values():
            if message.state is MessageState.DELAYED and message.due is not None:
                clock, due = message.due
                if due <= (self.now if clock == "now" else self.wall):
                    message.state, message.due = MessageState.VISIBLE, None

    @rule()
    def scan(self) -> None:
        expired = {entry.sequence for entry in self.queue.expire(self.wall)}
        expect = {
            message.sequence
            for message in self.model.values()
            if message.state in (MessageState.VISIBLE, MessageState.DELAYED)
            and message.expires_at is not None
            and message.expires_at <= self.wall
        }
        assert expired == expect
        for sequence in expect:
            del self.model[sequence]
            self.gone += 1

    @invariant()
    def matches_model(self) -> None:
        if not hasattr(self, "queue"):
            return
        check_queue(self.queue, self.owners.values())
        present = [*self.queue.unheld(), *(entry for owner in self.owners.values() for entry in owner.held.values())]
        seen = {entry.sequence: (entry.state, entry.count, entry.owner.number if entry.owner else None) for entry in present}
        assert seen == {message.sequence: (message.state, message.count, message.owner) for message in self.model.values()}
        removed = self.queue.stats.acknowledged + self.queue.stats.expired + self.queue.stats.moved
        assert removed == self.gone
        for sequence, entry in self.entries.items():
            before, self.states[sequence] = self.states[sequence], entry.state
            assert entry.state is not None
            assert before is entry.state or allowed(before, entry.state), f"{before} -> {entry.state}"


QueueMachine.TestCase.settings = settings(max_examples=tries(40), stateful_step_count=30, deadline=None)
TestQueueAgainstModel = QueueMachine.TestCase
