"""The JSON formats of a worker process's status and of operator requests (OP-9, OP-10).

Times are durations in seconds, so the clocks of two machines are never compared. The status is computed on demand, and any thread
may request it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Literal, Protocol, TypedDict, cast

from jmsclient.clock import monotonic
from jmsclient.events import latest_warnings
from jmsclient.history.owner import is_dead, this_process
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.problems import HealthProblem

LONG_RUN_THRESHOLD = 10.0
"""Seconds after which a running handler is reported, together with its current source location."""
MAX_LONG_RUNS = 20
MAX_MISSED_HEARTBEATS = 3
MIN_HEARTBEAT_TIMEOUT = 15.0
"""The minimum number of seconds without a heartbeat before a process counts as unresponsive, even if its heartbeat interval is
short.
"""
ProcessState = Literal["alive", "silent", "dead"]
TriggerAction = Literal["suspend", "resume", "free"]


class LongRun(TypedDict):
    """A handler call that has run for at least `LONG_RUN_THRESHOLD`. `token` identifies the call."""

    id: str | None
    token: str
    seconds: float
    where: str


class HandOverStatus(TypedDict):
    """A replica took over from the process `previous`, `seconds` ago. `was_released` is false if that had stopped responding."""

    previous: str
    seconds: float
    was_released: bool


class TriggerStatus(TypedDict):
    """The status of one trigger in one process.

    `median` and `p99` are the seconds from claim to success of recent handler calls.
    """

    name: str
    destinations: list[str]
    subscriptions: dict[str, str]
    """The name of the durable subscription for each topic address."""
    error_destination: str | None
    jndi_addresses: list[str]
    """The addresses above that are JNDI names."""
    state: str
    reason: str | None
    suspension: str | None
    """The explanation if failures have suspended the trigger."""
    role: str | None
    """The `Role` of this process if the trigger's replicas elect one that consumes, and otherwise None."""
    active_replica: str | None
    """The elected process, if this one knows that it is alive."""
    hand_over: HandOverStatus | None
    concurrency: int
    running: int
    long_runs: list[LongRun]
    freed_runs: list[LongRun]
    """The calls that an operator has freed, and that have not returned yet."""
    in_doubt: str | None
    """The trigger's `in_doubt`, or "resolver" if it has one. It decides what becomes of a freed call's message."""
    median: float | None
    p99: float | None
    kept: int
    taken: int
    read_ahead: list[dict[str, str | int]]
    """See `RunningTrigger.read_ahead_buffers`."""
    discarded: int
    finished: int
    duplicates: int
    """The number of `finished` messages that were skipped as duplicates."""
    dead_lettered: int
    history_lost: float | None
    """The seconds since the data loss for which the history is cautious."""


class ProcessStatus(TypedDict):
    """The status of one worker run.

    `owner` is the name of the process, as recorded in its claims. `warnings` holds the age in seconds and the text of each recent
    warning.
    """

    run: str
    owner: str
    uptime: float
    connected: bool
    triggers: list[TriggerStatus]
    warnings: list[tuple[float, str]]
    problems: list[HealthProblem]


class OperatorRequest(TypedDict):
    """A request from the operator `by` for one trigger. `tokens` selects the long runs for the action `free`."""

    act: TriggerAction
    trigger: str
    tokens: list[str]
    by: str


class ReportingRun(Protocol):
    """The members of `WorkerRun` that are needed to compute its status."""

    started_at: float

    @property
    def triggers(self) -> Mapping[str, RunningTrigger]: ...

    @property
    def connected(self) -> bool: ...

    def problems(self) -> list[HealthProblem]: ...


def run_id(run: ReportingRun) -> str:
    """Return an id that is unique among all runs of all workers."""
    return f"{this_process()}#{run.started_at}"


def status_of(run: ReportingRun) -> ProcessStatus:
    """Return the status of a worker in this process. Does not block."""
    uptime = monotonic() - run.started_at
    return ProcessStatus(
        run=run_id(run),
        owner=this_process(),
        uptime=uptime,
        connected=run.connected,
        triggers=[_trigger_status(trigger) for trigger in list(run.triggers.values())],
        warnings=[(age, text) for age, text in latest_warnings() if age <= uptime],
        problems=run.problems(),
    )


def read_status(stored: Mapping[str, Any]) -> ProcessStatus:
    """Return another process's status, with an empty value in each field that was added to its format after it was written."""
    added: dict[str, Any] = {"subscriptions": {}, "jndi_addresses": [], "read_ahead": [], "history_lost": None, "suspension": None}
    added |= {"freed_runs": [], "in_doubt": None}
    added |= {"discarded": 0, "duplicates": 0, "dead_lettered": 0, "role": None, "active_replica": None, "hand_over": None}
    return cast(ProcessStatus, {"problems": [], **stored, "triggers": [added | trigger for trigger in stored["triggers"]]})


def process_state(status: ProcessStatus, age: float, interval: float = 0.0) -> ProcessState:
    """Return the state of a process whose status is `age` seconds old. Only a process on this machine can be recognized as dead."""
    if is_dead(status["owner"]):
        return "dead"
    return "silent" if age > max(MIN_HEARTBEAT_TIMEOUT, MAX_MISSED_HEARTBEATS * interval) else "alive"


def apply_request(run: ReportingRun, request: OperatorRequest) -> None:
    """Apply an operator's request if the worker runs the trigger. May block for seconds, and raise the errors of `enable`."""
    if (trigger := run.triggers.get(request["trigger"])) is not None:
        apply_command(trigger, request["act"], f"user {request['by']}", tokens=request.get("tokens", ()))


def apply_command(trigger: RunningTrigger, command: str, actor: str, *, grace: float = 3.0, tokens: Collection[str] = ()) -> None:
    """Apply a command from the console or the control socket. "resume" also enables a disabled trigger."""
    if command == "enable" or (command == "resume" and trigger.state == "disabled"):
        trigger.enable(actor)
    if command == "resume":
        trigger.resume(actor)
    elif command == "suspend":
        trigger.suspend(actor)
    elif command == "disable":
        trigger.disable(grace, actor)
    elif command == "free":
        trigger.free(tokens, actor)


def _hand_over_status(trigger: RunningTrigger) -> HandOverStatus | None:
    if (hand_over := trigger.hand_over) is None:
        return None
    return HandOverStatus(previous=hand_over.previous, seconds=monotonic() - hand_over.at, was_released=hand_over.was_released)


def _trigger_status(trigger: RunningTrigger) -> TriggerStatus:
    declaration = trigger.declaration
    buffer = trigger.buffer
    totals = trigger.totals
    destinations = [declaration.destination] if declaration.join is None else declaration.join.destinations
    error_destination = trigger.error_destination
    durations = sorted(seconds for pipeline in trigger.pipelines for seconds in pipeline.durations.copy())
    runs = [
        LongRun(id=item.id, token=item.token, seconds=age, where=location)
        for item, age, location in trigger.long_runs(LONG_RUN_THRESHOLD)
    ]
    return TriggerStatus(
        name=declaration.name,
        destinations=[destination.address for destination in destinations],
        subscriptions={topic.address: name for topic, name in trigger.subscriptions.items()},
        error_destination=None if error_destination is None else error_destination.address,
        jndi_addresses=[item.address for item in (*destinations, error_destination) if item is not None and item.jndi],
        state=trigger.state if trigger.error is None else "failed",
        reason=trigger.reason,
        suspension=trigger.explain_suspension() or None,
        role=trigger.role,
        active_replica=trigger.active_replica,
        hand_over=_hand_over_status(trigger),
        concurrency=declaration.concurrency,
        running=min(declaration.concurrency, sum(pipeline.calls for pipeline in trigger.pipelines)),
        long_runs=sorted(runs, key=lambda run: -run["seconds"])[:MAX_LONG_RUNS],
        freed_runs=[LongRun(id=item.id, token=item.token, seconds=age, where=line) for item, age, line in trigger.freed_runs()],
        in_doubt="resolver" if declaration.resolver else declaration.policy,
        median=durations[len(durations) // 2] if durations else None,
        p99=durations[len(durations) * 99 // 100] if durations else None,
        kept=buffer["buffered"] - buffer["buffered_taken"],
        taken=buffer["buffered_taken"],
        read_ahead=trigger.read_ahead_buffers,
        discarded=buffer["discarded"],
        finished=int(totals["completed"] + totals["duplicate"]),
        duplicates=int(totals["duplicate"]),
        dead_lettered=int(totals["dead_lettered"]),
        history_lost=trigger.history_loss_age,
    )
