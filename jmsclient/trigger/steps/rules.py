"""How one handler call changes its message's ledger. The functions are pure, and return None if nothing has to be written.

A step is recorded as started before its function is called, and again when the function has ended. A run calls the function only if
it has written that start itself. Rules: TR-87.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import TypeGuard

from jmsclient.errors import ConfigurationError
from jmsclient.history.steps import MAX_STEPS, Ledger, StoredStep

OTHER_BODY = "was recorded for a message with this key and another body"
EXPIRED_KEY = "was recorded for an earlier message with this key, which has expired since"
REPEAT_WARNING = ". It took effect for that message, so deciding it as not done repeats the effect"
LOST = (
    "was not called in this run and has no record, but an earlier run's record may be lost, or have another key. "
    "If the history has restarted and lost nothing, run `jmsclient history trust` before you decide other messages"
)


@dataclass(frozen=True, kw_only=True, slots=True)
class Run:
    """One handler call for one message."""

    token: str
    body: str | None = None
    """A hash of the body as `body_check` compares it, or None if bodies are not compared."""
    max_age: float | None = None
    """The age beyond which a ledger belongs to an earlier message with its key."""

    def has_started(self, step: StoredStep | None) -> TypeGuard[StoredStep]:
        return step is not None and step.state == "started" and step.run == self.token


def start(ledger: Ledger, run: Run, name: str, started: StoredStep, asked: Collection[str]) -> Ledger | None:
    """Record the start of a step that has not happened, or else why a person must decide. `asked` has the run's steps so far."""
    reviewed = _for_this_message(ledger, run)
    step = reviewed.steps.get(name)
    if run.has_started(step):
        return reviewed  # the write confirms that nobody has changed the step
    if step is not None and step.state != "not_done":
        return None if reviewed is ledger else reviewed
    if step is None and len(ledger.steps) >= MAX_STEPS:
        raise ConfigurationError(f"once: a message may have at most {MAX_STEPS} steps")
    note = _doubt_about_start(reviewed, step, asked)
    return reviewed.with_step(name, started if note is None else started._replace(state="doubted", run=None, note=note))


def _for_this_message(ledger: Ledger, run: Run) -> Ledger:
    """Doubt the steps of another message with the same key. Skipping them could lose work, and calling them could repeat it."""
    if run.max_age is not None and ledger.age > run.max_age:
        note = EXPIRED_KEY
    elif _has_other_body(ledger, run):
        note = OTHER_BODY
    else:
        return ledger if ledger.steps else replace(ledger, body=run.body)
    steps = {name: _of_other_message(step, note) for name, step in ledger.steps.items() if step.state != "not_done"}
    return replace(ledger, steps=steps, body=run.body)


def _of_other_message(step: StoredStep, note: str) -> StoredStep:
    return _doubted(step, note + REPEAT_WARNING if step.state in ("done", "unstored") else note)


def _has_other_body(ledger: Ledger, run: Run) -> bool:
    return None not in (ledger.body, run.body) and ledger.body != run.body


def _doubted(step: StoredStep, note: str) -> StoredStep:
    return step._replace(state="doubted", note=note, decided_by=None, needs_result=step.needs_result and step.state != "done")


def _doubt_about_start(ledger: Ledger, step: StoredStep | None, asked: Collection[str]) -> str | None:
    if step is not None and step.decided_by is not None:
        return None
    if step is None and ledger.has_gaps:
        return LOST
    for other, recorded in ledger.steps.items():
        if other not in asked and recorded.state != "not_done":
            advice = "If that step has done this one's work, decide this one as done, so that it is skipped"
            return f"was not called, because an earlier run had the step {other!r}. {advice}"
    return None


def undo(ledger: Ledger, run: Run, name: str) -> Ledger | None:
    """Record that a step has had no effect, unless somebody else has changed it since its start."""
    step = ledger.steps.get(name)
    return ledger.with_step(name, step._replace(state="not_done", run=None)) if run.has_started(step) else None


def doubt(ledger: Ledger, run: Run, name: str, note: str) -> Ledger | None:
    """Record why a step stays unfinished, unless somebody else has changed it since its start."""
    step = ledger.steps.get(name)
    return ledger.with_step(name, _doubted(step, note)) if run.has_started(step) else None


def finish(ledger: Ledger, run: Run, name: str, returned: StoredStep) -> Ledger | None:
    """Record that a step's function has returned. That overrules a person's "not done", unless the step has run again since."""
    step = ledger.steps.get(name)
    if step is not None and (step.state == "done" or was_repeated(step, run)):  # a rerun may have used the recorded result
        return None
    return ledger.with_step(name, _of_other_message(returned, OTHER_BODY) if _has_other_body(ledger, run) else returned)


def was_repeated(step: StoredStep, run: Run) -> bool:
    """Return whether another run has called the function of a step that this run has not finished."""
    if step.state == "done":
        return step.decided_by is None
    return step.run not in (None, run.token)
