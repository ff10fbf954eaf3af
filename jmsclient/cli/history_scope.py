"""Resolves `--trigger` in a history, and explains empty results, which may be caused by a mistyped name."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property
from itertools import chain

from jmsclient.cli.output import echo
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.ids import SOURCES, stored_id_from_listing
from jmsclient.message.sender_ids import jms_ids
from jmsclient.urls.redaction import redact
from jmsclient.worker.trigger_names import default_trigger_name, match_trigger
from jmsclient.worker.trigger_tables import TriggerTables


class HistoryScope:
    """The namespaces and triggers of an open history. They are listed lazily, because listing them requires a scan on Redis."""

    def __init__(self, history: DocumentHistory) -> None:
        self._history = history

    @cached_property
    def _namespaces(self) -> dict[str, set[str]]:
        return self._history.namespaces()

    @property
    def triggers(self) -> set[str]:
        """The triggers that have entries in the selected namespace."""
        return self._namespaces.get(self._history.namespace, set())

    @property
    def other_namespaces(self) -> dict[str, set[str]]:
        """The triggers of every other namespace that has entries."""
        return {name: triggers for name, triggers in self._namespaces.items() if name != self._history.namespace}

    def resolve(self, trigger: str, message_id: str | None = None) -> str:
        """Return the name under which the history stores this trigger.

        If `message_id` has an entry under the given name, that name is returned without listing all triggers.
        """
        default = default_trigger_name(trigger)
        if trigger == default or (message_id and self._has_entry(trigger, message_id)):
            return trigger
        if self._namespaces:
            return match_trigger(trigger, self.triggers)
        # The store is empty, or it cannot list its triggers.
        return match_trigger(trigger, [name for name in (trigger, default) if self._has_entry(name, message_id)])

    def resolve_id(self, trigger: str, id_: str) -> str:
        """Return the JMS id under which the trigger has recorded a sender's own id, or else `id_`. Raises ConfigurationError."""
        if self._has_entry(trigger, id_):
            return id_
        recorded = [jms_id for jms_id in jms_ids(id_) if self._has_entry(trigger, jms_id)]
        check_one_message(id_, recorded)
        return recorded[0] if recorded else id_

    def _has_entry(self, trigger: str, message_id: str | None) -> bool:
        """Return whether the trigger has an entry for this id or, without an id, any unfinished message."""
        history = self._history
        if message_id:
            return any(history.lookup_many(trigger, [(stored_id_from_listing(message_id), source) for source in SOURCES]))
        return any(chain(history.list_parked(trigger), history.list_parked(trigger, decided=True), history.list_pending(trigger)))

    def looks_mistyped(self, trigger: str) -> bool:
        """Return whether the history has entries, but none for this trigger in the selected namespace."""
        return bool(self._namespaces) and trigger not in self.triggers

    def hints(self, trigger: str | None = None) -> list[str]:
        """Return hints that explain an empty search result: the user may have chosen the wrong history, namespace or trigger."""
        if type(self._history).namespaces is DocumentHistory.namespaces:
            return ["this history cannot list its triggers: check that the history, namespace and trigger are the worker's"]
        if not self._namespaces:
            return ["this history has no entries in any namespace: check that --history is the worker's"]
        hints = []
        if trigger and self.triggers and trigger not in self.triggers:
            hints.append(f"trigger {display_name(trigger)!r} has no entries, but these triggers do: {_format_names(self.triggers)}")
        elif trigger and (default := default_trigger_name(trigger)) in self.triggers - {trigger}:
            hints.append(f"{default!r} is a separate trigger and was not searched")
        if self.other_namespaces:
            hints.append(
                f"only namespace {self._history.namespace!r} was searched, and others have entries: "
                f"{_format_names(self.other_namespaces)} (select one with --namespace or JMSCLIENT_NAMESPACE)"
            )
        return hints

    def print_hints(self, trigger: str | None = None) -> None:
        """Print the hints to stderr, which keeps JSON output intact."""
        echo(*self.hints(trigger), err=True)


def check_one_message(sender_id: str, found_ids: Collection[str]) -> None:
    """Raise ConfigurationError if senders have used this id with several types, such as a number and a string."""
    if len(found_ids) > 1:
        raise ConfigurationError(f"{sender_id!r} names several messages; give one of these ids: {', '.join(sorted(found_ids))}")


def unsearched_histories(searched_url: str | None) -> list[str]:
    """Return a note for each trigger table that names a durable history other than the one that a command has searched."""
    try:
        entries = [entry for entry in TriggerTables().values if entry.key == "history"]
    except ConfigurationError as error:
        return [f"the settings may give a trigger its own history, which was not searched: {error}"]
    return [
        f"{entry.origin} gives a trigger its own history ({redact(entry.value)}), which was not searched; select it with --history"
        for entry in entries
        if entry.value not in (None, searched_url) and not entry.value.startswith("memory:")
    ]


def _format_names(names: Iterable[str]) -> str:
    return ", ".join(repr(display_name(name)) for name in sorted(names))
