"""Tests the policy generators directly: the effects that each requests, in order, and its final outcome.

The tests use no threads, provider or trigger. The history is in memory on a manual clock, and `PolicyDriver` simulates everything
else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest

from jmsclient import Queue, Retry, Status, TriggerOptions
from jmsclient.destination import Destination
from jmsclient.errors import (
    ConnectionLostError,
    InvalidDestinationError,
    RequestTimeoutError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    TransientError,
)
from jmsclient.events import Event, subscribe
from jmsclient.history.entries import Claim, Reply, State
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.owner import this_process
from jmsclient.message import Message, MessageKind, PlainContent
from jmsclient.prefetch.intake import Intake
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import Arrival, Peer
from jmsclient.trigger.declaration.joins import JoinSpec
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.execution.transaction import RolledBackError, UnrecordedError
from jmsclient.trigger.policies.duplicates import DuplicatePolicy
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.counters import Counters
from jmsclient.trigger.state.effects import (
    Defer,
    FinalAction,
    MarkCompleted,
    PolicySteps,
    QueryHistory,
    Redeliver,
    Resolve,
    SendCopy,
    Wait,
)
from jmsclient.trigger.state.in_flight import InFlight, UnseenMessages
from jmsclient.trigger.state.lane_group import CopyWaiters
from jmsclient.trigger.state.publication import SendInDoubtError
from jmsclient.trigger.state.stuck_calls import StuckCalls
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

ORDERS, ERRORS = Queue("orders"), Queue("errors")
BUSY = TransientError("busy")
WRONG = ValueError("wrong")
NO_QUEUE = InvalidDestinationError("there is no such queue")


class Durable(MemoryHistory):
    """An in-memory history that claims to be durable."""

    durable = True


class Life:
    """Runs the policies for one message and records the requested effects in `steps`."""

    def __init__(
        self,
        *,
        count: int = 1,
        handler: Iterable[BaseException | None] = (),
        resolver: Any = None,
        copy: Exception | None = None,
        error_destination: Destination | None = ERRORS,
        rejects: bool = False,
        stops: bool = False,
        properties: dict[str, Any] | None = None,
        durable: bool = True,
        committing: bool = False,
        **settings: Any,
    ) -> None:
        self.clock = ManualClock()
        self.history = (Durable if durable else MemoryHistory)(clock=self.clock)
        settings = {"name": "t", "destination": ORDERS, "function": lambda body: None, "history": self.history, **settings}
        if resolver is not None:
            settings["resolver"] = lambda request: None
        self.declaration = Declaration(**settings)
        intake = Intake(window=10, clock=self.clock, on_arrival=lambda: None)
        self.context = TriggerContext.create(
            self.declaration, self.clock, Counters(), worker="w", rate_limiter=None, stuck_calls=StuckCalls()
        )
        self.in_flight = InFlight(
            self.context,
            intake,
            UnseenMessages(self.declaration.name, self.declaration.history if self.declaration.needs_history else None),
            copy_waiters=CopyWaiters(),
            peer=lambda: Peer(product="none", version="1"),
            flush=lambda _: None,
            commit=None,
            is_handler_running=lambda: False,
        )
        self.steps: list[str] = []
        self.processing = DuplicatePolicy(
            self.context,
            self.in_flight,
            error_destination=error_destination,
            rejects=lambda: rejects,
            suspend=lambda why: self.steps.append("suspended"),
            set_completed=lambda: self.steps.append("set completed"),
        )
        content = PlainContent(kind=MessageKind.TEXT, body="tea", message_id="1", properties=properties or {})
        self.arrival = Arrival(None, None, content, delivery_count=count, persistent=True, size=1)  # type: ignore[arg-type]
        self.arrival.settled = committing  # a commit accepts the message first
        self.work = WorkItem(self.arrival, Message.received(content, count, None, self.arrival), "1", "uuid", "mine")
        self._handler, self._resolver, self._copy, self._stops = iter(handler), resolver, copy, stops

    def lead(self) -> FinalAction | MarkCompleted | Redeliver | Defer:
        """Claim the message, run its policies and handler, and return the final outcome."""
        claim = self.context.commands.claim(self.work, take_over=False, despite_loss=False)
        way = self.processing.decide(self.work, self._exchange(claim))
        while (end := self.along(way)) is FinalAction.RUN:
            self.steps.append("run")
            error = next(self._handler, None)
            if error is None:
                return MarkCompleted("done")
            self.arrival.handed_over = True
            way = self.processing.failure_policy.handler_failed(self.work, error)
        return end

    def along(self, way: PolicySteps) -> FinalAction | MarkCompleted | Redeliver | Defer:
        """Run one policy generator to completion and return its outcome."""
        came: Any = None
        while True:
            try:
                wanted = way.send(came)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            match wanted:
                case QueryHistory(command=command):
                    self.steps.append(type(command).__name__.lower())
                    came = self._exchange(command)
                    if came.lease_lost:
                        return FinalAction.LEASE_LOST
                case Resolve(request=request):
                    self.steps.append("resolve")
                    came = ResolverCall(self.work, request, 0.0)
                    came.timed_out = self._resolver is TimeoutError
                    came.error = self._resolver if isinstance(self._resolver, Exception) else None
                    came.result = self._resolver
                case SendCopy(destination=destination):
                    self.steps.append(f"copy to {destination.name}")
                    came = self._copy
                case Wait(seconds=seconds):
                    self.steps.append(f"pause {seconds:g}")
                    came = not self._stops
                    self.in_flight.stopping = self._stops

    def _exchange(self, command: Any) -> Reply:
        (reply,) = self.history.exchange([command])
        if isinstance(command, Claim):
            self.work.claimed |= reply.done
            self.work.entry = reply.entry
            self.work.attempt = max(self.work.attempt, reply.attempt)
        return reply

    @property
    def entry(self) -> str | None:
        """The state of the message's history entry, or None if there is no entry."""
        found = self.history.lookup("t", "1", source="uuid")
        return None if found is None else found.state.value


@pytest.fixture
def told() -> Iterator[list[str]]:
    heard: list[str] = []

    def hear(event: Event) -> None:
        if event.name not in ("claimed", "new", "released"):
            heard.append(event.name)

    unsubscribe = subscribe(hear)
    yield heard
    unsubscribe()


def brief(end: FinalAction | MarkCompleted | Redeliver | Defer) -> str:
    """Return a short description of a final outcome."""
    match end:
        case MarkCompleted(outcome=outcome):
            return f"completed: {outcome}"
        case Redeliver(outcome=outcome, wait=wait):
            return outcome.verb.value + (f" in {wait:g} s" if wait else "")
        case Defer(seconds=seconds):
            return f"later: {seconds:g} s"
        case FinalAction():
            return end.value


def claimed_before(lease: float) -> Callable[[Life], None]:
    """Return a setup function that adds another worker's unfinished claim with this lease."""

    def before(life: Life) -> None:
        life.history.claim("t", "1", source="uuid", token="theirs", lease=lease)

    return before


def claimed_by(owner: str) -> Callable[[Life], None]:
    """Return a setup function that adds a claim owned by the process `owner`."""

    def before(life: Life) -> None:
        life.history.exchange([Claim(trigger="t", id="1", source="uuid", token="theirs", owner=owner)])

    return before


def nothing(_: Life) -> None:
    """Leave the history empty."""


def completed_before(life: Life) -> None:
    life.history.claim("t", "1", source="uuid", token="theirs")
    life.history.complete("t", "1", source="uuid", token="theirs")


def taken_over_meanwhile(life: Life) -> None:
    """Make another worker take over the claim while the handler runs."""

    def handler() -> Iterator[BaseException]:
        life.clock.advance(100.0)
        life.history.claim("t", "1", source="uuid", token="theirs", take_over=True)
        yield WRONG

    life._handler = handler()


def tried_before(times: int) -> Callable[[Life], None]:
    """Return a setup function that records `times` attempts by other workers and leaves the entry `retrying`."""

    def before(life: Life) -> None:
        for _ in range(times):
            life.history.claim("t", "1", source="uuid", token="theirs")
            life.history.release("t", "1", source="uuid", token="theirs", to=State.RETRYING)

    return before


DEAD = this_process() + "0"
"""The identity of a dead process: the current process id with a different start time."""
ABANDONED, ELSEWHERE = claimed_before(0.0), claimed_before(9.0)
RETRY_ONCE = ["run", "release", "pause 10", "claim", "run"]
ONCE = Retry(1, first=10.0)
SUSPENDS = {"retry": ONCE, "on_retry_failure": "suspend"}

WAYS = {
    "new": ({}, nothing, ["run"], "completed: done", []),
    "duplicate": ({}, completed_before, [], "accept", ["duplicate"]),
    "tr35-in-progress": ({}, ELSEWHERE, [], "later: 5 s", ["in_progress"]),
    "tr35-in-progress-is-in-doubt": ({"in_progress": "in_doubt"}, ELSEWHERE, ["park"], "accept", ["in_doubt", "parked"]),
    "tr69-in-progress": ({}, claimed_by(this_process()), [], "later: 5 s", ["in_progress"]),
    "tr69-its-owner-is-dead": ({}, claimed_by(DEAD), ["abandon"], "later: 5 s", ["owner_died", "in_progress"]),
    "tr34-parked": ({}, ABANDONED, ["park"], "accept", ["in_doubt", "parked"]),
    "tr34-acknowledged": ({"in_doubt": "acknowledge"}, ABANDONED, [], "accept", ["in_doubt"]),
    "tr34-redelivered": ({"in_doubt": "redeliver"}, ABANDONED, [], "retry in 1 s", ["in_doubt"]),
    "tr34-run": ({"in_doubt": "run"}, ABANDONED, ["run"], "completed: done", ["in_doubt"]),
    "tr34-dead-lettered": ({"in_doubt": "dead_letter"}, ABANDONED, ["copy to errors"], "accept", ["in_doubt", "dead_lettered"]),
    "tr58-delivered-too-often": (
        {"count": 101},
        nothing,
        ["release", "copy to errors"],
        "completed: dead_lettered",
        ["delivery_limit", "dead_lettered"],
    ),
    "tr58-acknowledged": (
        {"count": 101, "options": TriggerOptions(on_max_deliveries="acknowledge")},
        nothing,
        [],
        "completed: delivery_limit",
        ["delivery_limit"],
    ),
    "tr45-dead-lettered": (
        {"handler": [WRONG]},
        nothing,
        ["run", "release", "copy to errors"],
        "completed: dead_lettered",
        ["handler_failed", "dead_lettered"],
    ),
    "tr45-no-room-for-the-copy": (
        {"handler": [WRONG], "copy": ConnectionLostError("gone")},
        nothing,
        ["run", "release", "copy to errors"],
        "retry",
        ["handler_failed", "dead_letter_failed"],
    ),
    "tr45-rejected": (
        {"handler": [WRONG], "error_destination": None, "rejects": True},
        nothing,
        ["run", "release"],
        "dead_letter",
        ["handler_failed", "dead_lettered"],
    ),
    "tr45-no-such-queue": (
        {"handler": [WRONG], "copy": NO_QUEUE},
        nothing,
        ["run", "release", "copy to errors", "park"],
        "accept",
        ["handler_failed", "error_destination_refused", "parked"],
    ),
    "tr45-no-such-queue-rejected": (
        {"handler": [WRONG], "copy": NO_QUEUE, "rejects": True},
        nothing,
        ["run", "release", "copy to errors", "release"],
        "dead_letter",
        ["handler_failed", "error_destination_refused", "dead_lettered"],
    ),
    "tr45-no-such-queue-and-nothing-durable": (
        {"handler": [WRONG], "copy": NO_QUEUE, "durable": False, "stops": True},
        nothing,
        ["run", "release", "copy to errors", "pause 1"],
        "release",
        ["handler_failed", "error_destination_refused", "dead_letter_failed"],
    ),
    "tr45-no-such-queue-in-doubt": (
        {"in_doubt": "dead_letter", "copy": NO_QUEUE},
        ABANDONED,
        ["copy to errors", "park"],
        "accept",
        ["in_doubt", "error_destination_refused", "parked"],
    ),
    "tr45-nowhere-to-go": (
        {"handler": [WRONG], "error_destination": None},
        nothing,
        ["run", "park"],
        "accept",
        ["handler_failed", "parked"],
    ),
    "tr45-on-its-own-error-destination": (
        {"handler": [WRONG], "error_destination": ORDERS},
        nothing,
        ["run", "release"],
        "retry",
        ["handler_failed"],
    ),
    "tr45-redelivered": ({"handler": [WRONG], "on_error": "redeliver"}, nothing, ["run", "release"], "retry", ["handler_failed"]),
    "tr45-acknowledged": (
        {"handler": [WRONG], "on_error": "acknowledge"},
        nothing,
        ["run"],
        "completed: given_up",
        ["handler_failed"],
    ),
    "tr39-lease-lost": ({}, taken_over_meanwhile, ["run", "release"], "lease_lost", ["handler_failed"]),
    "tr57-tried-again": ({"handler": [BUSY], "retry": ONCE}, nothing, RETRY_ONCE, "completed: done", ["retrying"]),
    "tr57-stopped-meanwhile": (
        {"handler": [BUSY], "retry": ONCE, "stops": True},
        nothing,
        ["run", "release", "pause 10", "release"],
        "release",
        ["retrying"],
    ),
    "tr57-used-up": (
        {"handler": [BUSY, BUSY], "retry": ONCE},
        nothing,
        [*RETRY_ONCE, "release", "copy to errors"],
        "completed: dead_lettered",
        ["retrying", "handler_failed", "dead_lettered"],
    ),
    "tr57-used-up-by-another-worker": (
        {"handler": [BUSY], "retry": Retry(2)},
        tried_before(2),
        ["run", "release", "copy to errors"],
        "completed: dead_lettered",
        ["handler_failed", "dead_lettered"],
    ),
    "tr57-used-up-suspends": (
        {"handler": [BUSY, BUSY], **SUSPENDS},
        nothing,
        [*RETRY_ONCE, "suspended", "release"],
        "release",
        ["retrying"],
    ),
    "tr55-resolved-to-be-new": ({"resolver": Status.NEW}, ABANDONED, ["resolve", "claim", "run"], "completed: done", ["resolved"]),
    "tr55-resolved-to-be-a-duplicate": (
        {"resolver": (Status.DUPLICATE, "it is in the books")},
        ABANDONED,
        ["resolve"],
        "completed: resolver: duplicate",
        ["resolved"],
    ),
    "tr55-in-doubt-for-the-resolver-too": (
        {"resolver": Status.IN_DOUBT},
        ABANDONED,
        ["resolve", "park"],
        "accept",
        ["resolved", "in_doubt", "parked"],
    ),
    "tr55-no-status": ({"resolver": "new"}, ABANDONED, ["resolve", "park"], "accept", ["resolver_failed", "in_doubt", "parked"]),
    "tr56-resolver-too-slow": (
        {"resolver": TimeoutError},
        ABANDONED,
        ["resolve", "park"],
        "accept",
        ["resolver_timed_out", "in_doubt", "parked"],
    ),
    "tr56-resolver-fails-for-now": (
        {"resolver": BUSY, **SUSPENDS},
        ABANDONED,
        ["resolve", "suspended"],
        "release",
        ["resolver_failed"],
    ),
    "tr36-not-recorded": (
        {"handler": [UnrecordedError("no answer")]},
        nothing,
        ["run", "release", "pause 0", "claim", "run"],
        "completed: done",
        ["not_recorded"],
    ),
    "tr36-another-recorded-it": (
        {"handler": [UnrecordedError("taken over", lease_lost=True)]},
        nothing,
        ["run"],
        "lease_lost",
        [],
    ),
    "tr36-what-it-sent-is-in-doubt": (
        {"handler": [SendInDoubtError("?")]},
        nothing,
        ["run", "release"],
        "retry",
        ["send_in_doubt"],
    ),
    "tr37-rolled-back-by-the-handler": (
        {"handler": [RolledBackError("asked for")], "transacted": True},
        nothing,
        ["run", "release"],
        "retry",
        [],
    ),
    "tr37-rolled-back-by-the-provider": (
        {"handler": [TransactionRolledBackError("lost")], "transacted": True, "committing": True},
        nothing,
        ["run", "release"],
        "settled",
        ["commit_rolled_back"],
    ),
    "tr37-commit-in-doubt": (
        {"handler": [TransactionInDoubtError("?")], "transacted": True, "committing": True},
        nothing,
        ["run"],
        "settled",
        ["commit_in_doubt"],
    ),
}


@pytest.mark.parametrize(("settings", "before", "steps", "end", "events"), WAYS.values(), ids=WAYS)
def test_policy_produces_expected_steps_outcome_and_events(
    settings: dict[str, Any], before: Callable[[Life], None], steps: list[str], end: str, events: list[str], told: list[str]
) -> None:
    life = Life(**settings)
    before(life)
    ended = brief(life.lead())
    assert (life.steps, ended, told) == (steps, end, events)


@pytest.mark.rule("TR-69")
def test_claim_of_dead_process_is_abandoned_after_five_seconds() -> None:
    """The five seconds start when the dead process is first detected. A completion that arrives during that time is honoured."""
    life = Life()
    claimed_by(DEAD)(life)
    assert brief(life.lead()) == "later: 5 s"
    life.clock.advance(4.0)
    assert brief(life.lead()) == "later: 1 s"
    life.clock.advance(1.0)
    assert (brief(life.lead()), life.entry) == ("accept", "in_doubt")

    life = Life()
    claimed_by(DEAD)(life)
    life.lead()
    life.history.complete("t", "1", source="uuid", token="theirs")
    assert (brief(life.lead()), life.entry) == ("accept", "completed")


ENTRIES = {
    "tr45-dead-lettered": "failed",  # the pipeline writes `completed` later, when it applies the outcome
    "tr45-redelivered": "retrying",
    "tr45-nowhere-to-go": "in_doubt",
    "tr57-stopped-meanwhile": "retrying",
    "tr57-used-up-suspends": "retrying",
    "tr36-what-it-sent-is-in-doubt": "retrying",
    "tr37-commit-in-doubt": "processing",
}


@pytest.mark.parametrize(("name", "state"), ENTRIES.items())
def test_policy_leaves_expected_history_state_before_final_action(name: str, state: str) -> None:
    settings, before, *_ = WAYS[name]
    life = Life(**settings)
    before(life)
    life.lead()
    assert life.entry == state


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize(
    ("policy", "count", "resolver", "steps", "end"),
    [
        ("run", 1, None, [], "run"),
        ("run", 2, None, ["copy to errors"], "accept"),
        ("in_doubt", 1, None, ["copy to errors"], "accept"),
        ("resolver", 1, Status.NEW, ["resolve"], "run"),
    ],
)
def test_message_follows_history_unavailable_policy(policy: str, count: int, resolver: Any, steps: list[str], end: str) -> None:
    life = Life(history_unavailable=policy, count=count, resolver=resolver, in_doubt="dead_letter")
    assert brief(life.along(life.processing.without_history(life.work))) == end
    assert life.steps == steps
    assert life.work.unrecorded


def join(kind: str) -> dict[str, Any]:
    return {"join": JoinSpec(kind=kind, destinations=(ORDERS, Queue("payments")), activation="order", expires=60.0)}  # type: ignore[arg-type]


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize(
    ("kind", "properties", "steps", "end", "events"),
    [
        ("and", {"order": "7"}, ["join"], "completed: joined", ["joined"]),
        ("xor", {"order": "7"}, ["join", "set completed"], "completed: joined", ["joined"]),
        ("and", {}, ["release", "copy to errors"], "completed: dead_lettered", ["no_activation", "dead_lettered"]),
        ("or", {"order": "7"}, ["run"], "completed: done", []),
    ],
)
def test_join_message_is_added_to_set_instead_of_run(
    kind: str, properties: dict[str, Any], steps: list[str], end: str, events: list[str], told: list[str]
) -> None:
    life = Life(properties=properties, **join(kind))
    assert (brief(life.lead()), life.steps, told) == (end, steps, events)


@pytest.mark.rule("TR-63")
def test_second_message_for_filled_join_slot_is_in_doubt(told: list[str]) -> None:
    first = Life(properties={"order": "7"}, **join("and"))
    first.lead()
    second = Life(properties={"order": "7"}, **join("and"))
    second.history = first.history
    second.work.id = "2"
    assert brief(second.lead()) == "accept"
    assert second.steps == ["join", "park"]
    assert told == ["joined", "in_doubt", "parked"]


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize(
    ("error", "retry", "steps", "said"),
    [
        (ConnectionResetError("till"), ONCE, RETRY_ONCE, "retry 1 of 1"),
        (TimeoutError("till"), ONCE, RETRY_ONCE, "retry 1 of 1"),
        (KeyError("price"), Retry(1, on=KeyError, first=10.0), RETRY_ONCE, "retry 1 of 1"),
        (KeyError("price"), ONCE, ["run"], "KeyError is not retried: retry= names TransientError, ConnectionError, TimeoutError"),
        (ConnectionResetError("till"), None, ["run"], "failed: ConnectionResetError: till"),
        (RequestTimeoutError("?"), Retry(1, on=Exception), ["run"], "because it may have taken effect"),
        (SendError("?", in_doubt=["1"]), Retry(1, on=Exception), ["run"], "because it may have taken effect"),
        (SendError("no room", unsent=["1"]), Retry(1, on=Exception, first=10.0), RETRY_ONCE, "retry 1 of 1"),
    ],
    ids=str,
)
def test_retry_depends_on_error_type_and_reason_is_logged(
    error: Exception, retry: Retry | None, steps: list[str], said: str, caplog: pytest.LogCaptureFixture
) -> None:
    life = Life(handler=[error], retry=retry, on_error="acknowledge")
    life.lead()
    assert life.steps == steps
    assert said in caplog.text


@pytest.mark.rule("TR-57")
def test_late_release_does_not_end_next_attempt() -> None:
    life = Life(handler=[BUSY], retry=Retry(1))
    overtaken = life.context.commands.release(life.work, State.RETRYING, 30.0)
    exchange = life.history.exchange

    def after_a_time_out(commands: Any) -> list[Reply]:
        life.context.counters.store_errors += commands == [overtaken]
        return exchange(commands)

    life.history.exchange = after_a_time_out  # type: ignore[method-assign]
    assert life.lead() == MarkCompleted("done")
    (reply,) = exchange([overtaken])
    assert (reply.done, reply.entry.state, reply.entry.attempt) == (False, State.PROCESSING, 2)
