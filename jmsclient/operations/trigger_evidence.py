"""Decides whether a dead letter's trigger uses a history, so that a worker would run the message if it were parked there (TR-70).

The record of a subscription is the best proof, because it outlives the entries and follows a rename. If the subscription was never
recorded, or the trigger has none, any entry of the trigger is proof enough.
"""

from __future__ import annotations

import math
from functools import cached_property

from jmsclient.destination import display_name
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.notices import Notice
from jmsclient.message import Message
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.processes import read_heartbeats
from jmsclient.operations.dead_letters import record_of
from jmsclient.trigger.execution.dead_letters import dead_letter_id
from jmsclient.worker.subscription_records import REPLACED, TRIGGERS


class TriggerEvidence:
    """The traces that triggers have left in one history, cached for one command. The methods raise the errors of the history."""

    def __init__(self, history: DocumentHistory) -> None:
        self.history = history

    def objection(self, message: Message) -> str | None:
        """Return why no worker may ever run the dead letter from this history, or None if its trigger uses the history."""
        record = record_of(message)
        if record.trigger is None:
            return "it does not name its trigger"
        if any(notice.text == record.trigger for notice in self._current):
            return None
        if any(notice.name == record.subscription for notice in (*self._current, *self._replaced)):
            # Triggers on different topics or streams can share a subscription's name, whose record then names only one of them.
            if any(process.state == "alive" and process.runs(record.trigger) for process in self._processes):
                return None
            return (
                f"no worker runs its trigger, and subscription {record.subscription!r} is recorded for another, as after a rename; "
                f"retry while a worker's trigger has name={record.trigger!r}, or send the message to a queue"
            )
        if self._has_own_entry(message) or record.trigger in self._namespaces.get(self.history.namespace, ()):
            return None
        return self._describe_unknown(record.trigger)

    def staleness(self, message: Message) -> tuple[float, bool]:
        """Return a sort key for histories. The lowest is that in which the trigger started last, or else in which it failed."""
        trigger = record_of(message).trigger
        age = min((notice.age for notice in self._current if notice.text == trigger), default=math.inf)
        return age, not self._has_own_entry(message)

    def _describe_unknown(self, trigger: str) -> str:
        subject = f"its trigger {display_name(trigger)!r}"
        found = sorted(name for name, triggers in self._namespaces.items() if trigger in triggers)
        elsewhere = f" (it has entries only in {', '.join(found)})" if found else ""
        return (
            f"namespace {self.history.namespace!r} has neither a subscription nor an entry of {subject}{elsewhere}; "
            "check the history and the namespace, or retry once a trigger of that name has handled a message"
        )

    def _has_own_entry(self, message: Message) -> bool:
        key = dead_letter_id(message)
        return key is not None and self.history.lookup_many(record_of(message).trigger or "", [key])[0] is not None

    @cached_property
    def _current(self) -> list[Notice]:
        return [] if self.history.notices is None else self.history.notices.read(TRIGGERS)

    @cached_property
    def _replaced(self) -> list[Notice]:
        return [] if self.history.notices is None else self.history.notices.read(REPLACED)

    @cached_property
    def _processes(self) -> list[ProcessSnapshot]:
        return [] if self.history.notices is None else list(read_heartbeats(self.history.notices))

    @cached_property
    def _namespaces(self) -> dict[str, set[str]]:
        return self.history.namespaces()
