"""Finds the values that remove a mark. It changes the settings that a line blames, and works the line out again."""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import dataclass, replace
from typing import Any

from jmsclient.cli.explanation.advice import advice_for, can_record_steps, handles_outages
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.sentences import Mark, Risk
from jmsclient.cli.explanation.situations import Situation
from jmsclient.errors import ConfigurationError
from jmsclient.history.memory import MemoryHistory

Values = dict[str, Any]


class _DurableStandIn(MemoryHistory):
    """A history that counts as durable. Nothing is stored in it."""

    durable = True


_EXAMPLES: Values = {"history": _DurableStandIn(), "id_from": "body.KEY", "subscription": "NAME", "timeout": 60}
"""A value for each setting whose value only the user can choose."""
_SPELLINGS = {
    ("history", _EXAMPLES["history"]): 'history="redis://HOST"',
    ("timeout", _EXAMPLES["timeout"]): "timeout=SECONDS",
    ("readAheadAllowed", False): "readAheadAllowed=NO",
}
_CONDITIONS = {
    ("batch", 1): "with a handler that takes one message",
    ("transacted", True): "if the broker has transactions",
    ("in_doubt", "run"): "only if each outside call has an idempotency key or uses delivery.once",
}
_SAFE_VALUES: Values = {
    "abandoned": "ask",
    "history_unavailable": "suspend",
    "non_persistent": "check",
    "on_error": "dead_letter",
    "on_max_deliveries": "dead_letter",
    "readAheadAllowed": False,
    "retry": None,
    **_EXAMPLES,
}
_OPTIONS = ("abandoned", "on_max_deliveries")
MAX_ALTERNATIVES = 2


@dataclass(frozen=True, slots=True)
class Remedy:
    """One way to remove a mark: set all the `values`, and follow the `advice`. Without advice, the line loses the mark."""

    mark: Mark
    values: tuple[str, ...]
    advice: tuple[str, ...]
    text: str

    def changes_any(self, settings: Container[str]) -> bool:
        """Return whether the remedy gives one of these settings another value."""
        return any(value.partition("=")[0] in settings for value in self.values)


def remedies_for(subject: Subject, situation: Situation, mark: Mark) -> Iterator[Remedy]:
    """Yield the shortest changes of settings that remove the mark, and the advice that does so without them."""
    solutions: dict[frozenset[str], Remedy] = {}
    advised = None
    fewest_changes = None
    for changes, values, changed in _trials(subject, situation, mark):
        if fewest_changes is not None and changes > fewest_changes:
            break
        advice = [advice_for(changed, situation.name, risk) for risk in _risks(changed, situation, mark)]
        if not advice:
            fewest_changes = changes
            solutions.setdefault(frozenset(values), _remedy(mark, values, ()))
        elif advised is None and all(advice):
            advised = _remedy(mark, values, tuple(dict.fromkeys(map(str, advice))))
    if advised is not None and not (advised.values and solutions):
        yield advised
    yield from list(solutions.values())[:MAX_ALTERNATIVES]


def _risks(subject: Subject, situation: Situation, mark: Mark) -> list[Risk]:
    return [risk for risk in situation.risks(subject) if risk.mark is mark]


def _trials(subject: Subject, situation: Situation, mark: Mark) -> Iterator[tuple[int, Values, Subject]]:
    """Yield the number of changes, their values and the changed subject, breadth first. No setting changes twice."""
    trials: list[tuple[int, Values, Subject]] = [(0, {}, subject)]
    for changes, values, changed in trials:
        yield changes, values, changed
        for setting in _settings_to_change(changed, situation, mark):
            for candidate in _candidates(changed, setting, may_rerun=situation.name == "outgoing"):
                news = {name: value for name, value in candidate.items() if not _is_set(changed, name, value)}
                if not news or news.keys() & values.keys() or any(values | news == tried for _, tried, _ in trials):
                    continue
                try:
                    trials.append((changes + 1, values | news, _with_values(changed, news)))
                except ConfigurationError:  # the worker would refuse this combination
                    continue


def _settings_to_change(subject: Subject, situation: Situation, mark: Mark) -> list[str]:
    """Return the blamed settings. One that handles outages stays as it is, if advice removes its risk."""
    risks = _risks(subject, situation, mark)
    kept = {risk for risk in risks if handles_outages(subject, risk.setting) and advice_for(subject, situation.name, risk)}
    return list(dict.fromkeys(risk.setting for risk in risks if risk not in kept))


def _candidates(subject: Subject, setting: str, *, may_rerun: bool) -> Iterator[Values]:
    """Yield the values to try for a blamed setting, each with the changes without which the worker would refuse it."""
    trigger = subject.trigger
    without_resolver: Values = {"resolver": None}
    if trigger.history_unavailable == "resolver":
        without_resolver["history_unavailable"] = "suspend"
    if trigger.history is None and trigger.id_from is not None:
        without_resolver["history"] = _EXAMPLES["history"]
    match setting:
        case "in_doubt":
            if trigger.in_doubt is not None:
                yield {"in_doubt": "park" if trigger.durable else "dead_letter"}
            if may_rerun and can_record_steps(subject):
                yield {"in_doubt": "run", **without_resolver}
        case "resolver":
            yield without_resolver
        case "on_retry_failure":
            keeps_monitor = trigger.suspend_after is not None and not trigger.is_limit_implied
            yield {"on_retry_failure": "throw"} | ({} if keeps_monitor else {"monitor": None})
        case "suspend_after":
            yield {"suspend_after": None} | ({} if subject.suspends else {"monitor": None})
        case "batch":
            yield {"batch": 1, "batch_wait": 0}
        case "transacted":
            yield {"transacted": True, "outbox": False}
        case "outbox":
            waits = {} if trigger.needs_history or trigger.same_transaction else {"history_unavailable": "suspend"}
            yield {"outbox": True, "history": _EXAMPLES["history"], **waits}
        case _ if setting in _SAFE_VALUES:
            yield {setting: _SAFE_VALUES[setting]}


def _is_set(subject: Subject, name: str, value: object) -> bool:
    trigger = subject.trigger
    if name == "history":
        return trigger.durable
    if name == "readAheadAllowed":
        return not subject.may_read_ahead
    current = getattr(trigger.options if name in _OPTIONS else trigger, name)
    return current is not None if name in _EXAMPLES else bool(current == value)


def _with_values(subject: Subject, values: Values) -> Subject:
    """Return the subject with these values. Raises ConfigurationError if they conflict with its other settings."""
    trigger = subject.trigger
    fields = dict(values)
    if options := {name: fields.pop(name) for name in _OPTIONS if name in fields}:
        fields["options"] = replace(trigger.options, **options)
    if "readAheadAllowed" in fields:
        destination = type(trigger.destination)(trigger.destination.name, read_ahead_allowed=fields.pop("readAheadAllowed"))
        fields |= {"destination": destination, "buffers": {destination: trigger.buffers[trigger.destination]}}
    if "on_retry_failure" in fields and trigger.is_limit_implied:
        fields |= {"suspend_after": None, "is_limit_implied": False}
    return replace(subject, trigger=replace(trigger, **fields))


def _remedy(mark: Mark, values: Values, advice: tuple[str, ...]) -> Remedy:
    settings = sorted(values.items())
    spelled = tuple(_SPELLINGS.get((name, value), f"{name}={value!r}".replace("'", '"')) for name, value in settings)
    conditions = "".join(f" ({_CONDITIONS[setting]})" for setting in settings if setting in _CONDITIONS)
    actions = [f"set {', '.join(spelled)}{conditions}"] if values else []
    return Remedy(mark, spelled, advice, ", and ".join([*actions, *advice]))
