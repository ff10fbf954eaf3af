"""Finds the result of a key in each of the service's triggers, because each has its own outcome for it (OP-9)."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from jmsclient.history.key_states import PARKED_STATES
from jmsclient.message import Message
from jmsclient.operations.console.text import Json
from jmsclient.operations.console.timeline import state_of
from jmsclient.operations.trace import Trace, TraceStep

_SETTLED: dict[str, str] = {state: state for state in ("completed", "corrected", "moved", "joined")}
_SETTLED |= dict.fromkeys(PARKED_STATES, "parked")
"""The reported states that no other evidence changes, with the console's names for them."""
_UNSUCCESSFUL = {state: state for state in ("failed", "discarded", "dropped", "forgotten")} | {"dead-lettered": "failed"}
"""The reported states that last until an operator acts on the dead letter, or a copy waits for the trigger again."""
_ACTIONS = ("put_back", "dropped")


def triggers_with_steps(steps: Sequence[TraceStep]) -> list[str]:
    """Return the triggers that have received the message, or for which it waits."""
    return sorted({trigger for step in steps for trigger in step.triggers})


def steps_for(trigger: str, steps: Sequence[TraceStep]) -> list[TraceStep]:
    """Return the steps that count for a trigger, or for "" those of a received message that count for none."""
    return [step for step in steps if _counts_for(trigger, step) and step.event != "outbox_blocked"]


def message_in(trigger: str, trace: Trace) -> Message | None:
    """Return the trigger's copy on the broker. A further message with a settled key is not the one that was handled."""
    is_settled = trigger in trace.reports and trace.reports[trigger].state in _SETTLED
    copies = [
        copy for copy in trace.copies if _counts_for(trigger, copy.step) and (copy.message_ids & trace.asked or not is_settled)
    ]
    return next((copy.message for copy in copies if copy.message is not None), None)


def _counts_for(trigger: str, step: TraceStep) -> bool:
    return trigger in step.triggers if trigger else not step.triggers


def state_in(trigger: str, steps: Sequence[TraceStep], trace: Trace) -> str:
    """Return the state of the message in a trigger, given that trigger's steps. The history's report takes precedence."""
    report = trace.reports.get(trigger)
    if report is None:
        return state_of(steps)
    if report.state in _SETTLED:
        return _SETTLED[report.state]
    # A copy on another queue does not wait for this trigger.
    steps = [step for step in steps if step.source != "broker" or trigger in trace.service.consumers_of(step.location)]
    if report.state not in _UNSUCCESSFUL or report.updated_at is None:
        return state_of(steps)
    ended = report.updated_at.timestamp()
    later = [step for step in steps if step.source == "broker" or (step.event in _ACTIONS and step.time > ended)]
    return state_of(later, _UNSUCCESSFUL[report.state])


def backlog_gaps(overview: Json, answered: Collection[str]) -> Iterator[str]:
    """Yield a note for each trigger whose waiting messages may have the key. `answered` names those with a result."""
    depths = {row["name"]: row["messages_current"] or row["messages_at_least"] for row in overview["destinations"]["items"]}
    for trigger in overview["triggers"]:
        is_busy = trigger["state"] != "enabled" or trigger["kept"] or trigger["taken"] or trigger["long_runs"]
        if trigger["name"] not in answered and (is_busy or any(map(depths.get, trigger["destinations"]))):
            yield f"The messages that wait for {trigger['name']} were searched by message id and uuid, but not by id_from."
