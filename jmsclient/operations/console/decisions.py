"""Records the console's decisions, but only about a message or step that is still as the operator has seen it (OP-11).

A view gives each parked message and step a `seen` value, and an answer returns it. An answer without one applies only to an
undecided message or an unfinished step. The store then refuses the write if anything changes after this module's check.
"""

from __future__ import annotations

from functools import partial

from jmsclient.errors import IllegalStateError
from jmsclient.history import DocumentHistory, ParkedMessage, Step
from jmsclient.history.authors import Author, author_of
from jmsclient.history.decisions import decision_about, describe_decision, refusal_of, seen_state
from jmsclient.history.parked_status import is_undecided
from jmsclient.history.step_decisions import await_step_decisions, decide_step, describe_answer
from jmsclient.operations.console.keys import digest
from jmsclient.trigger.state.parked_sends import SEND_AGAIN, check_can_send_again

UNFINISHED_STEP = "it has an unfinished step; open the message, and answer whether that step happened"


def message_version(parked: ParkedMessage) -> str:
    return digest(tuple(seen_state(parked)))


def step_version(parked: ParkedMessage, step: Step) -> str:
    """Return a step's `seen` value. A rerun that only asks the step's lookup does not change it."""
    decision = (parked.decision, parked.decided_by) if _has_answer(parked) else None
    return digest((decision, step.state, step.at, step.decided_by))


def decide_as_seen(history: DocumentHistory, parked: ParkedMessage, decision: str, by: str, *, seen: str | None) -> None:
    """Decide a whole message. Raises IllegalStateError and HistoryUnavailableError."""
    is_decided = not is_undecided(parked)
    if is_decided if seen is None else seen != message_version(parked):
        raise IllegalStateError(describe_decision(parked) if is_decided else "it has run again since it was shown")
    if decision == SEND_AGAIN:
        check_can_send_again(parked)
    elif await_step_decisions(history, [parked])[0]:
        raise IllegalStateError(UNFINISHED_STEP)
    command = decision_about(parked, decision, by)
    if refusal := refusal_of(command, history.exchange([command])[0]):
        raise IllegalStateError(refusal)


def decide_step_as_seen(
    history: DocumentHistory,
    parked: ParkedMessage,
    *,
    done: bool,
    by: str,
    name: str | None,
    result: object,
    started_at: float | None,
    seen: str | None,
) -> str | None:
    """Decide a step, and return `StepDecision.overruled_by`. Raises the errors of `decide_step`."""
    check = partial(_check_step, parked, seen)
    return decide_step(history, parked, done=done, by=by, name=name, result=result, started_at=started_at, check=check).overruled_by


def _check_step(parked: ParkedMessage, seen: str | None, step: Step) -> None:
    if seen == step_version(parked, step):
        return
    if step.decided_by is not None:
        raise IllegalStateError(describe_answer(step))
    if _has_answer(parked):
        raise IllegalStateError(describe_decision(parked))
    if seen is not None:
        change = "has started again" if step.state == "unfinished" else "has ended"
        raise IllegalStateError(f"step {step.name!r} {change} since it was shown")


def _has_answer(parked: ParkedMessage) -> bool:
    return not is_undecided(parked) and author_of(parked.decided_by) is not Author.RERUN
