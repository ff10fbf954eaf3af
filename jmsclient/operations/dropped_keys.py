"""Forgets the history keys of dead letters that an operator drops, so that the producer's resend runs (TR-70.9).

The key is forgotten before the dead letter is deleted. If the deletion then fails, a requeue and a resend still run only once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from jmsclient.errors import HistoryDataError
from jmsclient.history import drops
from jmsclient.history.authors import DROP_MARK
from jmsclient.history.commands import Command, Forget
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.forget import forgotten_ttl
from jmsclient.history.names import HistoryNames
from jmsclient.message import Message
from jmsclient.operations.dead_letters import record_of
from jmsclient.trigger.sending.dead_letters import dead_letter_id
from jmsclient.trigger.state.work_item import readable_body_hash, separate_id

Key = tuple[str, str]


def names_its_entry(message: Message) -> bool:
    """Return whether a history has recorded the dead letter's failure."""
    record = record_of(message)
    return bool(record.trigger and record.failed_run) and dead_letter_id(message) is not None


def has_key_to_forget(message: Message) -> bool:
    """Return whether the dead letter's drop lets a resend run. An In Doubt message keeps its key, as it may have run."""
    return names_its_entry(message) and not record_of(message).is_in_doubt


def forget_keys(history: DocumentHistory, messages: Iterable[Message], by: str) -> None:
    """Forget each key whose entry still shows the dead letter's own failed run, or record the drop if it keeps its key.

    Raises HistoryUnavailableError.
    """
    by_trigger: dict[str, list[tuple[Key, Message]]] = defaultdict(list)
    for message in filter(names_its_entry, messages):
        if key := dead_letter_id(message):
            by_trigger[str(record_of(message).trigger)].append((key, message))
    names = HistoryNames(history)
    for trigger, letters in by_trigger.items():
        drop = Forget(trigger=trigger, id="", token="", by=by + DROP_MARK, history_ttl=forgotten_ttl(names, trigger))
        with suppress(HistoryDataError):  # any sender can write a name that the store cannot have
            others = _forget_own_entries(history, drop, letters)
            _forget_own_entries(history, drop, [(_separate_key(key, message), message) for key, message in others])


def _forget_own_entries(
    history: DocumentHistory, drop: Forget, letters: Sequence[tuple[Key, Message]]
) -> list[tuple[Key, Message]]:
    """Forget the entries that these dead letters have left. Return the letters whose key may belong to another body."""
    commands: list[Command] = []
    others = []
    entries = history.lookup_many(drop.trigger, [key for key, _ in letters]) if letters else []
    for (key, message), entry in zip(letters, entries, strict=True):
        if entry is not None and entry.is_left_by(str(record_of(message).failed_run)):
            if has_key_to_forget(message):
                commands.append(replace(drop, id=key[0], source=key[1]))
            elif history.supports_records:
                commands.append(drops.recording(drop.trigger, key[0], entry, drop.by.removesuffix(DROP_MARK), drop.history_ttl))
        elif entry is not None and entry.body_hash is not None:
            others.append((key, message))
    if commands:
        history.exchange(commands)
    return others


def _separate_key(key: Key, message: Message) -> Key:
    """Return the key under which a message has run if its id was reused (TR-47)."""
    return separate_id(key[0], readable_body_hash(message.content)), "id_reused"
