"""Divides the trace of a key among the service's triggers, because each has its own outcome for it (OP-9)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from jmsclient.operations.console.text import Json
from jmsclient.operations.trace import TraceStep

Sources = Mapping[str, Collection[str]]
"""The addresses that each of the service's triggers consumes."""


def triggers_with_steps(steps: Sequence[TraceStep], sources: Sources) -> list[str]:
    """Return the triggers that have received the message, or for which it waits."""
    return sorted({trigger for step in steps for trigger in _triggers_of(step, sources)})


def steps_for(trigger: str, steps: Iterable[TraceStep], sources: Sources) -> list[TraceStep]:
    """Return the steps of one trigger, with those that belong to none, such as the send."""
    return [step for step in steps if trigger in (_triggers_of(step, sources) or [trigger])]


def _triggers_of(step: TraceStep, sources: Sources) -> list[str]:
    if step.location and (step.source in ("history", "console") or (step.source == "journal" and step.location in sources)):
        return [step.location]
    return [trigger for trigger, addresses in sources.items() if step.location in addresses]


def backlog_gaps(overview: Json, answered: Collection[str]) -> Iterator[str]:
    """Yield a note for each trigger whose waiting messages may have the key. `answered` names those with a result."""
    depths = {row["name"]: row["messages_current"] or row["messages_at_least"] for row in overview["destinations"]["items"]}
    for trigger in overview["triggers"]:
        is_busy = trigger["state"] != "enabled" or trigger["kept"] or trigger["taken"] or trigger["long_runs"]
        if trigger["name"] not in answered and (is_busy or any(map(depths.get, trigger["destinations"]))):
            yield f"The messages that wait for {trigger['name']} were searched by message id and uuid, but not by id_from."
