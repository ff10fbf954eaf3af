"""Resets a completed entry so that its message can run again, or explains why it cannot be reset (TR-68)."""

from __future__ import annotations

from collections.abc import Callable

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, IllegalStateError
from jmsclient.history.commands import Entry, Forget, State, is_forgotten
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.ids import SOURCES, stored_id, stored_id_from_listing
from jmsclient.history.key_states import state_of
from jmsclient.history.names import HistoryNames
from jmsclient.history.suggestions import entry_command
from jmsclient.system.shell import command_line

FORGOTTEN_TTL = 86400.0


def forget(
    history: DocumentHistory,
    trigger: str,
    id: str,  # noqa: A002
    by: str,
    *,
    source: str | None = None,
    history_ttl: float = FORGOTTEN_TTL,
) -> None:
    """Reset a completed entry, so that its message is New when it is sent again.

    Args:
        history: The history that holds the entry.
        trigger: The trigger's name.
        id: The message's id, or the hashed form that listings show for a long id.
        by: The name of the person who makes the change. It is stored with the entry.
        source: The id's source, needed only if two messages have the same id.
        history_ttl: Seconds to keep the reset entry.

    Raises:
        IllegalStateError: The entry is missing or not completed. The error names the command to use instead.
        ConfigurationError: `by` is empty, or the id is ambiguous.
        HistoryUnavailableError: The store failed or did not respond in time.
    """
    if not by:
        raise ConfigurationError("by='': specify who makes this change; the name is stored with the entry")
    sources = SOURCES if source is None else (source,)
    keys = [(id_form, id_source) for id_form in dict.fromkeys((stored_id(id), stored_id_from_listing(id))) for id_source in sources]
    entries = zip(keys, history.lookup_many(trigger, keys), strict=True)
    matches = [(id_form, id_source, entry) for (id_form, id_source), entry in entries if entry is not None]
    if len(matches) > 1:
        raise ConfigurationError(f"{id!r} is recorded under {len(matches)} id sources; give source= ({', '.join(sources)})")
    if not matches:
        raise IllegalStateError(f"no record of {id!r} in trigger {display_name(trigger)!r}: it already counts as New")
    ((id_form, id_source, entry),) = matches
    command = Forget(trigger=trigger, id=id_form, source=id_source, token="", by=by, history_ttl=history_ttl)
    if entry.state is not State.COMPLETED or not history.exchange([command])[0].done:
        advice = _advice(entry, lambda words: entry_command(words, history, trigger, id))
        raise IllegalStateError(f"{id!r} of trigger {display_name(trigger)!r} is not completed: {advice}")


def forgotten_ttl(names: HistoryNames, trigger: str) -> float:
    """Return the seconds to keep a forgotten entry, so that a report shows it for as long as the trigger's other keys."""
    record = names.records.get(trigger)
    return max(FORGOTTEN_TTL, record.retention.total_seconds() if record and record.retention else 0.0)


def counts_as_new(history: DocumentHistory, trigger: str, key: str) -> bool:
    """Return whether a key in its stored form has no entry, or only one that was forgotten."""
    entries = history.lookup_many(trigger, [(key, source) for source in SOURCES])
    return all(entry is None or is_forgotten(entry) for entry in entries)


def _advice(entry: Entry, command: Callable[[str], str]) -> str:
    """Describe the state of an entry that is not completed, and which command the operator should use instead."""
    match state_of(entry):
        case "parked":
            return f"it is In Doubt; to run it: {command('in-doubt decide --new')}"
        case "behind":
            return f"it waits behind a parked message, and then runs by itself; see: {command('in-doubt show')}"
        case "decided":
            return f"it is parked until a worker applies its decision; see: {command('in-doubt show')}"
        case "joining":
            return f"it is a join set that waits for more messages; see: {command_line('in-doubt list --all')}"
        case "joined":
            return f"it belongs to a join set, which is run or parked as a whole; see: {command_line('in-doubt list')}"
        case "abandoned":
            return f"its worker died while handling it; once it is redelivered and parked, run: {command('in-doubt decide --new')}"
        case "running":
            return f"its handler is running; see: {command('history show')}"
        case "forgotten" | "dropped":
            return "it was already forgotten; send it again to process it"
        case "retrying":
            return "a retry is already scheduled"
        case "failed" if entry.state is State.FAILED:  # a completed entry gets here only if it has just changed
            return f"its handler failed, and it is about to be dead-lettered; see: {command('history show')}"
    return f"its entry has an unknown format or has just changed; see: {command('history show')}"
