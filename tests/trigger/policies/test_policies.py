"""Tests the trigger settings for messages that are neither plainly New nor Duplicate.

TR-28, TR-32 to TR-36, TR-39, TR-40, TR-45, TR-55, TR-58.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Message, Status, TriggerOptions, Worker
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, Reply, State, open_history
from jmsclient.history.commands import Claim, Command
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend, TestBroker
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Verb
from jmsclient.trigger.delivery import ResolverRequest
from jmsclient.worker.worker import config_of
from tests.support.recorded import named, verbs
from tests.support.trigger.deferred import advance_while_held
from tests.support.waiting import wait_until

Q = "queue:///orders"
ERRORS = "queue:///errors"
WithManualClock = Callable[[Worker], Worker]


def message(uuid: str, body: str = "a") -> Message:
    return Message(body, properties={"uuid": uuid})


@pytest.fixture
def history(clock: ManualClock) -> DocumentHistory:
    """Return an in-memory history on the manual clock."""
    return MemoryHistory(clock=clock)


# policy -> (settlement, number of runs, final history state, number of dead letters)
IN_DOUBT = {
    "acknowledge": (Verb.ACCEPT, 0, State.PROCESSING, 0),
    "dead_letter": (Verb.ACCEPT, 0, State.PROCESSING, 1),
    "redeliver": (Verb.RETRY, 0, State.PROCESSING, 0),
    "run": (Verb.ACCEPT, 1, State.COMPLETED, 0),
    None: (Verb.ACCEPT, 0, State.PROCESSING, 1),  # the default is dead_letter if the history is not durable
}


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("policy", IN_DOUBT)
@pytest.mark.slow_except(1)
def test_abandoned_message_follows_in_doubt_policy(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], policy: Any
) -> None:
    verb, runs, state, copies = IN_DOUBT[policy]
    history.claim(Q, "1", source="uuid", lease=0.0)
    ran: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, in_doubt=policy, error_destination=ERRORS)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.attempt)

    with worker:
        backend.deliver(Q, message("1"), delivery_count=2)
        wait_until(lambda: backend.settlements)
        counters = worker.triggers[Q].counters  # a released message is redelivered and counted again
        assert counters["abandoned"] == 1 or (policy == "redeliver" and counters["abandoned"] == counters["in_doubt"] > 0)
    assert verbs(backend)[0] is verb
    assert ran == [2] * runs
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert entry.state is state
    letters = backend.waiting(ERRORS)
    assert [letter.body() for letter in letters] == ["a"] * copies
    assert all("in_doubt: abandoned" in letter.properties().values() for letter in letters)


@pytest.mark.rule("TR-34")
def test_park_policy_requires_a_durable_history(backend: ScriptedBackend) -> None:
    for history in (None, "memory:"):
        worker = Worker(backend.url, history=history)
        worker.trigger(Q, in_doubt="park")(lambda: None)
        with pytest.raises(ConfigurationError, match="must be durable"):
            worker.start()


@pytest.mark.rule("TR-35")
@pytest.mark.parametrize("durable", [False, True])
def test_in_progress_message_can_be_treated_as_in_doubt(
    backend: ScriptedBackend, events: list[Event], tmp_path: Path, durable: bool
) -> None:
    """The copy is acknowledged while the first worker still runs. That worker's `complete` then removes the parked copy (TR-34)."""
    history = open_history(f"sqlite:{tmp_path / 'history.db'}" if durable else "memory:")
    claim = history.claim(Q, "1", source="uuid", lease=60.0)
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, in_progress="in_doubt", error_destination=ERRORS)(lambda: pytest.fail("it must not run"))
    with worker:
        backend.deliver(Q, message("1"))
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
        counters = worker.triggers[Q].counters
        assert (counters["in_progress"], counters["in_doubt"], counters["parked"]) == (1, 1, durable)
    (in_doubt_event,) = named(events, "in_doubt")
    assert "(in_progress)" in in_doubt_event.text
    assert [parked_message.reason for parked_message in history.in_doubt(Q)] == ["in_progress"] * durable
    assert len(backend.waiting(ERRORS)) == (not durable)
    history.complete(Q, "1", source="uuid", token=claim.token)
    assert history.in_doubt(Q) == []
    history.close()


@pytest.mark.rule("TR-36")
def test_abandoned_message_is_rerun_and_reported_if_the_abandoned_option_is_retry(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    history.claim(Q, "1", source="uuid", lease=0.0)
    attempts: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, options=TriggerOptions(abandoned="retry"), resolver=lambda _: pytest.fail("the resolver must not be called"))
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)

    with worker:
        backend.deliver(Q, [message("1"), message("2")], delivery_count=2)
        wait_until(lambda: len(backend.settlements) == 2)
        assert worker.triggers[Q].counters["abandoned"] == 1
    assert attempts == [2, 1]
    assert [(event.fields["id"], event.fields["over"]) for event in named(events, "new")] == [("1", "processing"), ("2", None)]


@pytest.mark.rule("TR-40")
@pytest.mark.parametrize("taken_over", [False, True])
def test_lease_is_renewed_only_until_max_run_time(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, clock: ManualClock, taken_over: bool
) -> None:
    """A run can still complete after its lease has expired, unless another worker has taken over the entry (TR-39)."""
    proceed = threading.Event()
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, lease=30.0, options=TriggerOptions(max_run_time=45.0))
    def book(body: str) -> None:
        assert proceed.wait(60)

    with worker:
        pipeline = worker.triggers[Q].pipeline
        backend.deliver(Q, message("1"))
        wait_until(lambda: pipeline._parts.leases.deadlines())
        for passed in range(10, 50, 10):
            wait_until(lambda: clock.waiters)  # a wait that begins after the advance would end 10 s too late
            clock.advance(10.0)
            wait_until(lambda passed=passed: pipeline._parts.leases.deadlines() in ([], [1000.0 + passed + 10.0]))
            wait_until(lambda: history.lookup(Q, "1", source="uuid").lease_left > 25)  # the renewal may be in progress
        wait_until(lambda: clock.waiters)
        clock.advance(31.0)  # 71 s since the claim, 31 s since the last renewal
        wait_until(lambda: pipeline._parts.leases.deadlines() == [])
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        assert (entry.state, entry.lease_alive) == (State.PROCESSING, False)
        if taken_over:
            assert history.claim(Q, "1", source="uuid", token="other", take_over=True).claimed
        proceed.set()
        wait_until(lambda: backend.settlements)
        assert worker.triggers[Q].counters["lease_lost"] == taken_over
    assert verbs(backend)[0] is (Verb.RETRY if taken_over else Verb.ACCEPT)
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.state is State.COMPLETED) is not taken_over


@pytest.mark.rule("TR-34")
def test_late_completion_removes_copy_parked_by_other_worker(backend: ScriptedBackend, tmp_path: Path) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    started, proceed = threading.Event(), threading.Event()
    first, second = Worker(backend.url, history=history), Worker(backend.url, history=history)

    @first.trigger(Q, name="book", lease=0.1, options=TriggerOptions(max_run_time=0.0))
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)

    second.trigger("queue:///copies", name="book")(lambda: pytest.fail("it must not run"))
    with first, second:
        backend.deliver(Q, message("1"))
        assert started.wait(30)
        backend.deliver("queue:///copies", message("1"), delivery_count=2)
        wait_until(lambda: [parked_message.reason for parked_message in history.in_doubt("book")] == ["abandoned"])
        proceed.set()
        wait_until(lambda: first.triggers["book"].counters["completed"] == 1)
        assert history.in_doubt("book") == []
        backend.deliver("queue:///copies", message("1"))
        wait_until(lambda: second.triggers["book"].counters["duplicate"] == 1)
    history.close()


@pytest.mark.rule("TR-28")
@pytest.mark.parametrize(("setting", "runs"), [("check", 1), ("read_ahead", 1), ("bypass", 2)])
def test_non_persistent_messages_are_checked_for_duplicates_unless_set_to_bypass(
    backend: ScriptedBackend, history: DocumentHistory, setting: Any, runs: int
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, non_persistent=setting)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        for _ in range(2):
            light = message("1", "light")
            light.content.persistent = False
            backend.deliver(Q, [light, message("2", "heavy")])
        trigger = worker.triggers[Q]
        wait_until(lambda: trigger.counters["completed"] + trigger.counters["duplicate"] == 4)
        wait_until(lambda: not backend.unsettled(Q))
    assert (ran.count("light"), ran.count("heavy")) == (runs, 1)
    assert (history.lookup(Q, "1", source="uuid") is None) is (setting == "bypass")


@pytest.mark.rule("TR-32")
@pytest.mark.parametrize("with_history", [False, True])
def test_message_without_id_reaches_resolver_and_is_not_recorded(
    backend: ScriptedBackend, history: DocumentHistory, with_history: bool
) -> None:
    requests: list[ResolverRequest] = []
    ran: list[str] = []

    def resolver(request: ResolverRequest) -> Status:
        requests.append(request)
        return Status.NEW

    worker = Worker(backend.url, history=history if with_history else None)

    @worker.trigger(Q, resolver=resolver)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        nameless = Message("a")
        nameless.content.message_id = ""
        backend.deliver(Q, nameless, delivery_count=2)
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert [(request.id, request.source, request.trigger, request.delivery_count, request.entry) for request in requests] == [
        (None, None, Q, 2, None)
    ]
    assert requests[0].message.text == "a"
    assert ran == ["a"]
    assert history.statistics() == {}


@pytest.mark.rule("TR-33")
def test_triggers_on_same_topic_have_separate_histories() -> None:
    """The history belongs to the trigger's name, so renaming the handler function keeps it."""
    history = open_history("memory:")
    ran: list[str] = []
    worker, renamed = Worker(history=history), Worker(history=history)

    @worker.trigger("topic:///prices", name="chart")
    def draw(body: str) -> None:
        ran.append("draw")

    @worker.trigger("topic:///prices", name="alarm")
    def ring(body: str) -> None:
        ran.append("ring")

    @renamed.trigger("topic:///prices", name="chart")
    def draw_better(body: str) -> None:
        ran.append("draw better")

    with TestBroker() as broker:
        config_of(worker).url = config_of(renamed).url = broker.url
        with worker:
            broker.send("topic:///prices", "7", properties={"uuid": "x"})
            wait_until(lambda: sorted(ran) == ["draw", "ring"])
            wait_until(lambda: all(trigger.counters["completed"] == 1 for trigger in worker.triggers.values()))
        with renamed:
            broker.send("topic:///prices", "7", properties={"uuid": "x"})
            wait_until(lambda: renamed.triggers["chart"].counters["duplicate"] == 1)
    assert sorted(ran) == ["draw", "ring"]
    history.close()


class ReplyLosingHistory(MemoryHistory):
    """A history that executes the next `losing` claim calls and then raises as if their replies were lost."""

    losing = 0

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        replies = super().exchange(commands)
        if self.losing and any(isinstance(command, Claim) for command in commands):
            self.losing -= 1
            raise HistoryUnavailableError("the reply was lost")
        return replies


@pytest.mark.rule("TR-39")
def test_claim_is_released_if_the_historys_reply_to_it_is_lost(
    backend: ScriptedBackend, with_manual_clock: WithManualClock, clock: ManualClock
) -> None:
    """The claim was stored but its reply was lost. Without the release, the message would be in progress until the lease expires,
    and then In Doubt.
    """
    history = ReplyLosingHistory(clock=clock)
    history.losing = 1
    attempts: list[int] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, lease=3600.0)
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)

    with worker:
        backend.deliver(Q, message("1"))
        wait_until(lambda: worker.triggers[Q].state == "suspended" and clock.waiters >= 1)
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        assert entry.state is State.PROCESSING
        assert attempts == []
        clock.advance(1.0)  # triggers the next probe of the history
        wait_until(lambda: verbs(backend)[-1:] == [Verb.ACCEPT])
        assert worker.triggers[Q].counters["in_progress"] == 0
    assert attempts == [1]


@pytest.mark.rule("TR-55")
@pytest.mark.parametrize("answer", [Status.NEW, Status.DUPLICATE])
def test_message_resolved_by_two_workers_runs_at_most_once(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, clock: ManualClock, answer: Status
) -> None:
    """Both resolvers are called for the same abandoned run, so the claim decides which worker runs it. Each delivery is counted
    once (TR-65).
    """
    history.claim("book", "1", source="uuid", lease=0.0)
    both_resolving = threading.Barrier(2)
    proceed = threading.Event()
    attempts: list[int] = []
    workers = [with_manual_clock(Worker(backend.url, history=history)) for _ in range(2)]

    def resolver(request: ResolverRequest) -> Status:
        both_resolving.wait(60)
        return answer

    for number, worker in enumerate(workers):

        @worker.trigger(f"queue:///copies{number}", name="book", resolver=resolver, on_duplicate=lambda: None)
        def book(delivery: Delivery) -> None:
            attempts.append(delivery.attempt)
            assert proceed.wait(60)

    def total(name: str) -> float:
        return sum(worker.triggers["book"].counters[name] for worker in workers)

    with workers[0], workers[1]:
        for number in range(2):
            backend.deliver(f"queue:///copies{number}", message("1"), delivery_count=2)
        if answer is Status.NEW:
            wait_until(lambda: total("in_progress") == 1 and attempts == [2])
        proceed.set()
        wait_until(lambda: total("completed") + total("duplicate") >= 1)
        for worker in workers:
            if worker.triggers["book"].counters["in_progress"]:
                advance_while_held(worker.triggers["book"], clock, 5.0)
        wait_until(lambda: len(backend.settlements) == 2)
        assert (total("resolver_calls"), total("abandoned"), total("lease_lost")) == (2, 2, 0)
    assert attempts == [2] * (answer is Status.NEW)
    assert verbs(backend) == [Verb.ACCEPT] * 2
    entry = history.lookup("book", "1", source="uuid")
    assert entry is not None
    assert entry.state is State.COMPLETED


@pytest.mark.rule("TR-40")
@pytest.mark.parametrize("is_async", [False, True])
def test_leases_of_long_running_handlers_are_renewed(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, clock: ManualClock, is_async: bool
) -> None:
    proceed = threading.Event()
    started: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    def book(body: str) -> None:
        started.append(body)
        assert proceed.wait(60)

    async def book_async(body: str) -> None:
        started.append(body)
        assert await asyncio.to_thread(proceed.wait, 20)

    worker.trigger(Q, lease=30.0, concurrency=2)(book_async if is_async else book)
    with worker:
        leases = worker.triggers[Q].pipeline._parts.leases
        backend.deliver(Q, [message("1"), message("2")])
        wait_until(lambda: len(started) == 2)
        for passed in range(10, 200, 10):
            wait_until(lambda passed=passed: min(leases.deadlines(), default=0.0) == 1000.0 + passed)
            clock.advance(10.0)
        wait_until(lambda: min(leases.deadlines(), default=0.0) == 1200.0)
        entries = history.lookup_many(Q, [("1", "uuid"), ("2", "uuid")])
        assert [(entry.state, entry.lease_alive) for entry in entries if entry] == [(State.PROCESSING, True)] * 2
        proceed.set()
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT] * 2)


@pytest.mark.rule("TR-55")
def test_resolver_explanation_is_included_in_event(backend: ScriptedBackend, history: DocumentHistory, events: list[Event]) -> None:
    answers: list[Any] = [(Status.DUPLICATE, "booked on Monday"), Status.NEW, (Status.NEW,)]
    for id_ in "123":
        history.claim(Q, id_, source="uuid", lease=0.0)
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, resolver=lambda _: answers.pop(0))(lambda: None)
    with worker:
        backend.deliver(Q, [message(id_) for id_ in "123"], delivery_count=2)
        wait_until(lambda: len(backend.settlements) == 3)
    resolved = named(events, "resolved")
    assert [(event.fields["answer"], event.fields["said"]) for event in resolved] == [
        ("duplicate", "booked on Monday"),
        ("new", None),
        ("new", None),
    ]
    assert "booked on Monday" in resolved[0].text


@pytest.mark.rule("TR-58")
@pytest.mark.parametrize("action", ["dead_letter", "acknowledge"])
@pytest.mark.parametrize("with_history", [False, True])
def test_message_over_delivery_limit_is_not_run(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], action: Any, with_history: bool
) -> None:
    ran: list[int] = []
    worker = Worker(backend.url, history=history if with_history else None)

    @worker.trigger(
        Q,
        max_deliveries=3,
        error_destination=ERRORS,
        resolver=lambda _: Status.NEW,
        options=TriggerOptions(on_max_deliveries=action),
    )
    def book(delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)

    with worker:
        for number, count in enumerate((3, 4, -1)):  # at the limit, above the limit, and unknown
            backend.deliver(Q, message(str(number)), delivery_count=count)
        wait_until(lambda: len(backend.settlements) == 3)
    assert ran == [3, -1]
    assert verbs(backend) == [Verb.ACCEPT] * 3
    assert len(backend.waiting(ERRORS)) == (action == "dead_letter")
    assert [event.fields["id"] for event in named(events, "delivery_limit")] == ["1"]
    entry = history.lookup(Q, "1", source="uuid")
    assert (entry.state if entry else None) is (State.COMPLETED if with_history else None)


def test_concurrent_transacted_trigger_on_topic_is_rejected(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)
    worker.trigger("topic:///prices", transacted=True, concurrency=2)(lambda: None)
    with pytest.raises(ConfigurationError, match="on a topic would run each message once per handler"):
        worker.start()


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize(
    "settings",
    [
        {"on_error": "dead_letter", "in_doubt": "acknowledge", "options": TriggerOptions(on_max_deliveries="acknowledge")},
        {"on_error": "acknowledge", "in_doubt": "dead_letter", "options": TriggerOptions(on_max_deliveries="acknowledge")},
        {"on_error": "acknowledge", "in_doubt": "acknowledge"},
    ],
    ids=["on_error", "in_doubt", "on_max_deliveries"],
)
def test_dead_letter_policy_without_any_error_destination_fails_at_start(settings: dict[str, Any]) -> None:
    """Otherwise the first message to be dead-lettered would stop the trigger."""
    capabilities = Capabilities(drain="yes", reject="requeue", release_without_count=True)
    with ScriptedBackend(capabilities) as backend:
        for history in (None, "memory:"):
            worker = Worker(backend.url, history=history)
            worker.trigger(Q, **settings)(lambda: None)
            with pytest.raises(ConfigurationError, match="set error_destination="):
                worker.start()
            elsewhere = Worker(backend.url, history=history)
            elsewhere.trigger(Q, error_destination=ERRORS, **settings)(lambda: None)
            with elsewhere:
                assert elsewhere.triggers[Q].running
    assert DEFAULT_CAPABILITIES.reject == "dead_letter"  # the other tests in this file rely on this default


@pytest.mark.rule("TR-33")
def test_workers_that_share_a_history_handle_each_message_of_a_topic_once() -> None:
    history = open_history("memory:")
    ran: list[str] = []
    workers = [Worker(history=history) for _ in range(2)]
    for worker in workers:

        @worker.trigger("topic:///prices", options=TriggerOptions(in_progress_delay=0.05))
        def draw(body: str) -> None:
            ran.append(body)

    with TestBroker() as broker:
        for worker in workers:
            config_of(worker).url = broker.url
        with workers[0], workers[1]:
            for number in range(20):
                broker.send("topic:///prices", str(number))
            triggers = [trigger for worker in workers for trigger in worker.triggers.values()]
            wait_until(lambda: sum(trigger.counters["completed"] for trigger in triggers) == 20)
            wait_until(lambda: sum(trigger.counters["duplicate"] for trigger in triggers) == 20)
    assert sorted(ran, key=int) == [str(number) for number in range(20)]
    history.close()
