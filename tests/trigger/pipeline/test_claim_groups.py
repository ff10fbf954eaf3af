"""Tests groups of messages that are claimed and completed together. A different outcome for one message does not affect the others
(TR-35, TR-38, TR-39, TR-61, TR-66).
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

import pytest

from jmsclient import Message, TriggerOptions, Worker
from jmsclient.events import Event
from jmsclient.history import State
from jmsclient.history.commands import Claim, Command, CommandBatch, Complete, Reply
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.results import Sent
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import named
from tests.support.waiting import wait_until

Q = "queue:///orders"
GROUP_SIZE = 12


class GatedHistory(MemoryHistory):
    """A history that blocks the first call with a command of the given type until `opened` is set.

    It refuses to complete the id in `lost`, as if the lease had been lost.
    """

    reads_body_hashes = True

    def __init__(self, kind: type[Command]) -> None:
        super().__init__()
        self.blocked, self.opened = threading.Event(), threading.Event()
        self.lost: str | None = None
        self.groups: list[Counter[type[Command]]] = []
        self.delivery_counts: dict[str, int] = {}
        self._kind = kind

    def begin(self, batches: Sequence[CommandBatch]) -> Sent:
        self.groups += [Counter({type(batch.like): len(batch)}) for batch in batches]
        return super().begin(batches)

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not self.blocked.is_set() and any(isinstance(command, self._kind) for command in commands):
            self.blocked.set()
            assert self.opened.wait(60)
        self.delivery_counts |= {command.id: command.delivery_count for command in commands if isinstance(command, Claim)}
        replies = super().exchange([command for command in commands if not self._is_lost(command)])
        remaining_replies = iter(replies)
        return [Reply(done=False, lease_lost=True) if self._is_lost(command) else next(remaining_replies) for command in commands]

    def _is_lost(self, command: Command) -> bool:
        return isinstance(command, Complete) and command.id == self.lost

    def largest_group(self, kind: type[Command]) -> int:
        return max(group[kind] for group in self.groups)


@pytest.fixture
def gated() -> Iterator[Callable[[type[Command]], GatedHistory]]:
    histories: list[GatedHistory] = []

    def make(kind: type[Command]) -> GatedHistory:
        histories.append(GatedHistory(kind))
        return histories[-1]

    yield make
    for history in histories:
        history.opened.set()


def messages(*uuids: str) -> list[Message]:
    return [Message(uuid, properties={"uuid": uuid}) for uuid in uuids]


@pytest.mark.rule("TR-38")
def test_refused_claims_do_not_affect_rest_of_group(
    backend: ScriptedBackend, gated: Callable[[type[Command]], GatedHistory]
) -> None:
    history = gated(Claim)
    history.blocked.set()
    known = history.claim(Q, "known", source="uuid")
    history.complete(Q, "known", token=known.token, source="uuid")
    elsewhere = history.claim(Q, "elsewhere", source="uuid", lease=3600.0)
    history.blocked.clear()
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2, micro_batch=GROUP_SIZE, prefetch=100, options=TriggerOptions(in_progress_delay=0.05))
    def book(body: str) -> None:
        ran.append(body)

    new = [str(index) for index in range(GROUP_SIZE)]
    with worker:
        backend.deliver(Q, messages("first"))
        assert history.blocked.wait(60)
        backend.deliver(Q, [*messages(*new[:5], "known", "elsewhere", new[0]), *messages(*new[5:])])
        wait_until(lambda: worker.triggers[Q].pipeline._parts.intake.buffered == GROUP_SIZE + 3)
        history.opened.set()
        counters = worker.triggers[Q].pipeline.counters
        wait_until(lambda: counters.completed == GROUP_SIZE + 1)
        wait_until(lambda: counters.in_progress >= 1)
        history.complete(Q, "elsewhere", token=elsewhere.token, source="uuid")
        wait_until(lambda: counters.duplicate == 3)
        wait_until(lambda: not backend.unsettled(Q))
    assert sorted(ran) == sorted(["first", *new])
    assert history.largest_group(Claim) == GROUP_SIZE + 3
    assert (counters.new, counters.completed) == (GROUP_SIZE + 1, GROUP_SIZE + 1)


@pytest.mark.rule("TR-39")
def test_only_the_message_that_lost_its_lease_is_redelivered_from_a_group(
    backend: ScriptedBackend, gated: Callable[[type[Command]], GatedHistory], events: list[Event]
) -> None:
    history = gated(Complete)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2, micro_batch=GROUP_SIZE, prefetch=100)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, messages("first"))
        assert history.blocked.wait(60), "the first completion should be in progress"
        backend.deliver(Q, messages(*map(str, range(GROUP_SIZE))))
        wait_until(lambda: worker.triggers[Q].pipeline._parts.intake.buffered == GROUP_SIZE)
        history.lost = "5"
        history.opened.set()
        counters = worker.triggers[Q].pipeline.counters
        wait_until(lambda: counters.completed == GROUP_SIZE and counters.lease_lost == 1)
        wait_until(lambda: len(backend.settlements) > GROUP_SIZE)
    first: dict[str | None, Verb] = {}
    for settlement in backend.settlements:
        first.setdefault(settlement.message_id, settlement.verb)
    assert Counter(first.values()) == {Verb.ACCEPT: GROUP_SIZE, Verb.RETRY: 1}
    assert Counter(ran) == Counter(["first", *map(str, range(GROUP_SIZE))])
    assert [event.fields["id"] for event in named(events, "lease_lost")] == ["5"]


@pytest.mark.rule("TR-61")
def test_messages_that_finish_after_the_trigger_is_disabled_are_recorded_but_not_acknowledged(
    backend: ScriptedBackend, events: list[Event]
) -> None:
    history, proceed = MemoryHistory(), threading.Event()
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=4, prefetch=100)
    def book(body: str) -> None:
        ran.append(body)
        assert proceed.wait(60)

    uuids = [str(index) for index in range(4)]
    with worker:
        backend.deliver(Q, messages(*uuids))
        wait_until(lambda: len(ran) == 4)
        try:
            assert worker.triggers[Q].disable(grace=0.0) == 4
        finally:
            proceed.set()
        wait_until(lambda: all(history.lookup(Q, uuid, source="uuid").state is State.COMPLETED for uuid in uuids))  # type: ignore[union-attr]
        worker.triggers[Q].enable()
        wait_until(lambda: len([settlement for settlement in backend.settlements if settlement.verb is Verb.ACCEPT]) == 4)
        assert worker.triggers[Q].counters["duplicate"] == 4
    assert sorted(ran) == uuids, "redelivered messages should be Duplicates"
    assert len(named(events, "stale_acknowledge")) == 4


@pytest.mark.rule("TR-67")
def test_completing_a_group_settles_only_the_deferred_copies_of_its_own_messages(
    backend: ScriptedBackend, with_manual_clock: Callable[[Worker], Worker], clock: ManualClock
) -> None:
    """The copies are decided immediately, without advancing the clock."""
    proceed, last = threading.Event(), threading.Event()
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=MemoryHistory(clock=clock)))

    @worker.trigger(Q, concurrency=8, prefetch=100)
    def book(body: str) -> None:
        ran.append(body)
        assert (last if body == "last" else proceed).wait(60)

    uuids = [*map(str, range(6)), "last"]
    try:
        with worker:
            counters = worker.triggers[Q].pipeline.counters
            backend.deliver(Q, messages(*uuids))
            wait_until(lambda: len(ran) == 7)
            backend.deliver(Q, messages("0", "3", "last"))
            wait_until(lambda: counters.in_progress == 3)
            proceed.set()
            wait_until(lambda: (counters.completed, counters.duplicate) == (6, 2))
            wait_until(lambda: len(backend.settlements) == 8)
            assert len(backend.unsettled(Q)) == 2, "only the running message and its copy should be unsettled"
            last.set()
            wait_until(lambda: (counters.completed, counters.duplicate) == (7, 3))
            wait_until(lambda: not backend.unsettled(Q))
    finally:
        proceed.set()
        last.set()
    assert sorted(ran) == sorted(uuids)


@pytest.mark.rule("TR-38")
def test_each_message_is_claimed_with_its_own_delivery_count(
    backend: ScriptedBackend, gated: Callable[[type[Command]], GatedHistory]
) -> None:
    history = gated(Claim)
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2, micro_batch=GROUP_SIZE, prefetch=100)
    def book(body: str) -> None:
        pass

    counts = {"before": 1, "redelivered": 2, "after": 1}
    history.complete(Q, "earlier", token="a")  # a new history would doubt the redelivery
    with worker:
        backend.deliver(Q, messages("first"))
        assert history.blocked.wait(60)
        for uuid, count in counts.items():
            backend.deliver(Q, messages(uuid), count)
        wait_until(lambda: worker.triggers[Q].buffer["buffered"] == len(counts))
        history.opened.set()
        wait_until(lambda: worker.triggers[Q].counters["completed"] == len(counts) + 1)
    assert history.delivery_counts == {"first": 1, **counts}
