"""Sorts a trigger's risks for the short output: those that a setting removes, those that the user has chosen, and the rest.

A risk is chosen if a default would not have it. The user knows how to undo such a choice, so it gets one line and no remedy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator
from dataclasses import dataclass, field, replace

from jmsclient.cli.explanation.batches import batch_size
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.lines import Line
from jmsclient.cli.explanation.remedies import Remedy, remedies_for
from jmsclient.cli.explanation.sentences import Mark, Statement
from jmsclient.cli.explanation.situations import SITUATIONS, Situation

_READ_AHEAD = "read ahead"
_BATCH = "batch"
_SITUATIONS = {situation.name: situation for situation in SITUATIONS}
_CONSEQUENCES_OF_OTHERS = ("outgoing",)
"""The situations whose risks only follow from those of another one, so that a choice is not their cause."""


@dataclass(slots=True)
class Summary:
    """The risks of one trigger. Each line has only the marks and remedies of its group."""

    removable: list[Line] = field(default_factory=list)
    choices: list[str] = field(default_factory=list)
    others: list[Line] = field(default_factory=list)


def summarize(subject: Subject, lines: list[Line]) -> Summary:
    """Sort the marks of the lines that `lines_of` has returned for a covered trigger."""
    summary, choices = Summary(), _choices(subject)
    allowed: defaultdict[str, list[tuple[Mark, str]]] = defaultdict(list)
    for line in lines:
        for mark in line.marks:
            situation = _SITUATIONS[line.situation]
            chosen = {} if situation.name in _CONSEQUENCES_OF_OTHERS else choices
            causes = [chosen[risk.setting] for risk in situation.risks(subject) if risk.mark is mark and risk.setting in chosen]
            for choice in causes:
                allowed[choice].append((mark, line.title))
            remedies = remedies_for(subject, _without_risks_of(situation, chosen), mark)
            if settings := tuple(remedy for remedy in remedies if _is_actionable(remedy, choices)):
                summary.removable.append(replace(line, marks=(mark,), remedies=settings))
            elif not causes:
                summary.others.append(replace(line, marks=(mark,)))
    groups = dict.fromkeys([*allowed, *([_BATCH] if subject.trigger.capacity > subject.trigger.concurrency else [])])
    summary.choices = [_choice_text(subject, choice, allowed[choice]) for choice in groups]
    return summary


def _choices(subject: Subject) -> dict[str, str]:
    """Return the choice that each setting stands for, if the setting allows more risk than its default."""
    trigger, options = subject.trigger, subject.trigger.options
    values = {
        "in_doubt": (trigger.policy, ("park", "dead_letter")),
        "on_error": (trigger.on_error, ("dead_letter",)),
        "on_retry_failure": (trigger.on_retry_failure, ("throw",)),
        "history_unavailable": (trigger.history_unavailable, ("suspend",)),
        "non_persistent": (trigger.non_persistent, ("check",)),
        "abandoned": (options.abandoned, ("ask",)),
        "on_max_deliveries": (options.on_max_deliveries, ("dead_letter",)),
    }
    choices = {name: f'{name}="{value}"' for name, (value, safe) in values.items() if value not in safe}
    choices |= {name: name for name in ("retry", "resolver") if getattr(trigger, name) is not None}
    if trigger.suspend_after is not None:
        implied = choices.get("on_retry_failure") if trigger.is_limit_implied else None
        choices["suspend_after"] = implied or f"suspend_after={trigger.suspend_after}"
    if subject.is_live_feed and trigger.durable:  # without a durable history, a live feed is the default
        choices["subscription"] = "subscription=None"
    if trigger.batch > 1:
        choices["batch"] = _BATCH
    if subject.read_ahead().used:
        choices |= dict.fromkeys(("readAheadAllowed", "read_ahead_messages", "readAheadClosePolicy"), _READ_AHEAD)
    return choices


def _without_risks_of(situation: Situation, settings: Container[str]) -> Situation:
    def statements(subject: Subject) -> Iterator[Statement]:
        for statement in situation.statements(subject):
            risks = tuple(risk for risk in statement.fate.risks if risk.setting not in settings)
            yield replace(statement, fate=replace(statement.fate, risks=risks))

    return situation._replace(statements=statements)


def _is_actionable(remedy: Remedy, choices: Container[str]) -> bool:
    return bool(remedy.values) and not remedy.advice and not remedy.changes_any(choices)


def _choice_text(subject: Subject, choice: str, risks: list[tuple[Mark, str]]) -> str:
    labels = "".join(f"[{mark}] " for mark in Mark if any(mark is own for own, _ in risks))
    if choice == _READ_AHEAD:
        size = subject.trigger.buffers[subject.trigger.destination].read_ahead_messages
        return f"{labels}You chose read ahead: a kill loses up to {size:,} buffered non-persistent messages."
    if choice == _BATCH:
        return labels + _batch_text(subject)
    return f"{labels}You chose {choice}, which allows this for: {', '.join(dict.fromkeys(title for _, title in risks))}."


def _batch_text(subject: Subject) -> str:
    trigger, (size, cause) = subject.trigger, batch_size(subject)
    if trigger.batch == 1:
        return f"You chose micro_batch={trigger.micro_batch}: a kill can affect {trigger.micro_batch:,} messages per handler."
    lowered = "" if size == trigger.batch else f", which {cause} lowers to {size}"
    messages = "one message" if size == 1 else f"up to {size:,} messages"
    return f"You chose batch={trigger.batch}{lowered}: a call gets {messages}, and a kill affects the whole batch."
