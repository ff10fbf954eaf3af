"""Decides whether a dead letter's trigger uses a history, so that a worker would run the message if it were parked there (TR-70).

A running worker proves that. So does the record of a subscription, which outlives the entries and follows a rename. If the
subscription was never recorded, or the trigger has none, any entry of the trigger is proof enough.
"""

from __future__ import annotations

import math
from functools import cached_property

from jmsclient.destination import display_name
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.notices import Notice
from jmsclient.message import Message
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.processes import read_heartbeats
from jmsclient.operations.dead_letters import record_of
from jmsclient.trigger.sending.dead_letters import dead_letter_id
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
        if self.is_running(record.trigger):
            return None
        if self._has_left_default_namespace(record.trigger):
            return f"its trigger {record.trigger!r} has entries only in {self._namespaces_of(record.trigger)}; give --namespace"
        if any(notice.text == record.trigger for notice in self._current):
            return None
        if any(notice.name == record.subscription for notice in (*self._current, *self._replaced)):
            return (
                f"no worker runs its trigger, and subscription {record.subscription!r} is recorded for another, as after a rename "
                f"or if triggers share it; retry while a worker's trigger has name={record.trigger!r}, or send it to a queue"
            )
        if self._has_own_entry(message) or record.trigger in self._namespaces.get(self.history.namespace, ()):
            return None
        return self._describe_unknown(record.trigger)

    def strict_objection(self, message: Message) -> str | None:
        """Return `objection`, or that the running workers lack the trigger. This suits a caller that cannot warn of that."""
        trigger = record_of(message).trigger or ""
        is_orphaned = self._processes and not self.is_running(trigger) and not self._has_own_entry(message)
        orphaned = f"no running worker has its trigger {display_name(trigger)!r}, as after a rename; retry while one has"
        return self.objection(message) or (orphaned if is_orphaned else None)

    def staleness(self, message: Message) -> tuple[float, bool]:
        """Return a sort key for histories. The lowest is that in which the trigger started last, or else in which it failed."""
        trigger = record_of(message).trigger
        age = min((notice.age for notice in self._current if notice.text == trigger), default=math.inf)
        return age, not self._has_own_entry(message)

    def is_running(self, trigger: str) -> bool:
        """Return whether a live worker reports that it runs the trigger."""
        return any(process.runs(trigger) for process in self._processes)

    def _has_left_default_namespace(self, trigger: str) -> bool:
        """Return whether the trigger's worker seems to have got a name, which leaves its old record behind."""
        if self.history.namespace != "default":
            return False
        return trigger not in self._namespaces.get("default", ()) and bool(self._namespaces_of(trigger))

    def _namespaces_of(self, trigger: str) -> str:
        return ", ".join(sorted(name for name, triggers in self._namespaces.items() if trigger in triggers))

    def _describe_unknown(self, trigger: str) -> str:
        subject = f"its trigger {display_name(trigger)!r}"
        found = self._namespaces_of(trigger)
        elsewhere = f" (it has entries only in {found})" if found else ""
        return (
            f"namespace {self.history.namespace!r} has neither a subscription nor an entry of {subject}{elsewhere}; "
            "check the history and the namespace, or retry while a worker runs that trigger"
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
        board = self.history.notices
        return [] if board is None else [process for process in read_heartbeats(board) if process.state == "alive"]

    @cached_property
    def _namespaces(self) -> dict[str, set[str]]:
        return self.history.namespaces()
