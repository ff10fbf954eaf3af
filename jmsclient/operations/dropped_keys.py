"""Forgets the history keys of dead letters that an operator drops, so that the producer's resend runs (TR-70.9).

The key is forgotten before the dead letter is deleted. If the deletion then fails, a requeue and a resend still run only once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from jmsclient.errors import HistoryDataError
from jmsclient.history import drops
from jmsclient.history.authors import DROP_MARK
from jmsclient.history.commands import Command, Entry, Forget
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.forget import forgotten_ttl
from jmsclient.history.names import HistoryNames
from jmsclient.message import Message
from jmsclient.operations.dead_letters import record_of
from jmsclient.trigger.sending.dead_letters import dead_letter_id
from jmsclient.trigger.state.work_item import readable_body_hash, separate_id

PAGE_SIZE = 500
Key = tuple[str, str]


class _OwnEntry(NamedTuple):
    """The entry that a dead letter's run has left."""

    key: Key
    entry: Entry
    message: Message


def names_its_entry(message: Message) -> bool:
    """Return whether a history has recorded the dead letter's failure."""
    record = record_of(message)
    return bool(record.trigger and record.failed_run) and dead_letter_id(message) is not None


def has_key_to_forget(message: Message) -> bool:
    """Return whether the dead letter's drop lets a resend run. An In Doubt message keeps its key, as it may have run."""
    return names_its_entry(message) and not record_of(message).is_in_doubt


def count_keys(history: DocumentHistory, messages: Iterable[Message]) -> int:
    """Return the number of keys that `forget_keys` would forget now. Raises HistoryUnavailableError."""
    own = _own_entries(history, filter(has_key_to_forget, messages))
    return sum(len({each.key for each in entries}) for entries in own.values())


def forget_keys(history: DocumentHistory, messages: Iterable[Message], by: str, *, keep: bool = False) -> int:
    """Forget each key whose entry still shows the dead letter's own failed run, or record the drop if it keeps its key.

    With `keep`, every dead letter keeps its key. Returns the number of forgotten keys. Raises HistoryUnavailableError.
    """
    names = HistoryNames(history)
    forgotten = 0
    for trigger, entries in _own_entries(history, messages).items():
        ttl = forgotten_ttl(names, trigger)
        commands: dict[Key, Command] = {}
        for (id_, source), entry, message in entries:
            if has_key_to_forget(message) and not keep:
                commands[id_, source] = Forget(trigger=trigger, id=id_, source=source, token="", by=by + DROP_MARK, history_ttl=ttl)
            elif history.supports_records:
                commands[id_, source] = drops.recording(trigger, id_, entry, by, ttl)
        with suppress(HistoryDataError):
            replies = history.exchange(list(commands.values())) if commands else []
            forgotten += sum(
                isinstance(each, Forget) and reply.done for each, reply in zip(commands.values(), replies, strict=True)
            )
    return forgotten


def describe_keys(count: int) -> str:
    return f"{count:,} key{'' if count == 1 else 's'}"


def _own_entries(history: DocumentHistory, messages: Iterable[Message]) -> dict[str, list[_OwnEntry]]:
    """Return the entries that these dead letters have left, by trigger."""
    by_trigger: dict[str, list[tuple[Key, Message]]] = defaultdict(list)
    for message in filter(names_its_entry, messages):
        if key := dead_letter_id(message):
            by_trigger[str(record_of(message).trigger)].append((key, message))
    found: dict[str, list[_OwnEntry]] = defaultdict(list)
    for trigger, letters in by_trigger.items():
        with suppress(HistoryDataError):  # any sender can write a name that the store cannot have
            for start in range(0, len(letters), PAGE_SIZE):
                own, others = _look_up(history, trigger, letters[start : start + PAGE_SIZE])
                found[trigger] += own
                found[trigger] += _look_up(history, trigger, [(_separate_key(key, message), message) for key, message in others])[0]
    return found


def _look_up(
    history: DocumentHistory, trigger: str, letters: Sequence[tuple[Key, Message]]
) -> tuple[list[_OwnEntry], list[tuple[Key, Message]]]:
    """Return the entries that these dead letters have left, and the letters whose key may belong to another body."""
    own = []
    others = []
    entries = history.lookup_many(trigger, [key for key, _ in letters]) if letters else []
    for (key, message), entry in zip(letters, entries, strict=True):
        if entry is not None and entry.is_left_by(str(record_of(message).failed_run)):
            own.append(_OwnEntry(key, entry, message))
        elif entry is not None and entry.body_hash is not None:
            others.append((key, message))
    return own, others


def _separate_key(key: Key, message: Message) -> Key:
    """Return the key under which a message has run if its id was reused (TR-47)."""
    return separate_id(key[0], readable_body_hash(message.content)), "id_reused"
