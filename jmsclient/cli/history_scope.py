"""Explains the empty results of a search in a history, which may be caused by a mistyped name."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from jmsclient.cli.output import echo
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.ids import stored_id, stored_id_from_listing
from jmsclient.history.names import HistoryNames, default_trigger_name, find_entries
from jmsclient.urls.redaction import redact
from jmsclient.worker.trigger_tables import TriggerTables


class HistoryScope(HistoryNames):
    """The names in an open history, with hints for a user who may have mistyped one."""

    @property
    def other_namespaces(self) -> dict[str, set[str]]:
        """The triggers of every other namespace that has entries."""
        return {name: triggers for name, triggers in self.namespaces.items() if name != self._history.namespace}

    def resolve_id(self, trigger: str, id_: str) -> str:
        """Return the id under which the trigger has recorded a key, such as a sender's own id. Raises ConfigurationError."""
        [entries] = find_entries(self._history, trigger, [id_])
        recorded = {found.id for found in entries} - {stored_id(id_), stored_id_from_listing(id_)}
        check_one_message(id_, recorded)
        return next(iter(recorded), id_)

    def hints(self, trigger: str | None = None) -> list[str]:
        """Return hints that explain an empty search result: the user may have chosen the wrong history, namespace or trigger."""
        if type(self._history).namespaces is DocumentHistory.namespaces:
            return ["this history cannot list its triggers: check that the history, namespace and trigger are the worker's"]
        if not self.namespaces:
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
