"""Finds the trigger and the entries that a person means, for `DocumentHistory.report` and the commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from typing import NamedTuple, TypeVar

from jmsclient.destination import parse_destination
from jmsclient.errors import HistoryUnavailableError, JmsClientError
from jmsclient.history.commands import Entry, State
from jmsclient.history.contract import HistoryStore
from jmsclient.history.ids import SOURCES, stored_id, stored_id_from_listing
from jmsclient.history.steps import SEPARATE_SOURCES
from jmsclient.history.trigger_records import TriggerFacts, read_facts
from jmsclient.message.sender_ids import jms_ids

PAGE_SIZE = 500
"""The number of keys that are read in one call, so that no call reaches the store's time limit."""
SET_SOURCE = "activation"
"""The source of a join set's id."""
MADE_UP_SOURCE = "made-up"
"""The source of the id under which a message without an id is parked."""
MESSAGE_SOURCES = (*SOURCES, SET_SOURCE, MADE_UP_SOURCE, *SEPARATE_SOURCES)
"""The sources of the entries that stand for messages. The others are records, stream positions and the like."""

_Found = TypeVar("_Found")
_ESCAPE = re.compile(r"\\(?:[nrt]|x[0-9a-f]{2}|u[0-9a-f]{4}|U000[0-9a-f]{5})")


class FoundEntry(NamedTuple):
    """An entry with the id and source under which it is stored."""

    id: str
    source: str
    entry: Entry


def default_trigger_name(name: str) -> str:
    """Return the default name of a trigger on the destination `name`. A join is written as `and:orders,payments`."""
    kind, _, destinations = name.partition(":")
    try:
        if kind in ("and", "or", "xor") and destinations:
            return f"{kind}:" + ",".join(parse_destination(destination).address for destination in destinations.split(","))
        return parse_destination(name).address
    except JmsClientError:  # not a destination, so it can only be an explicit name
        return name


def match_trigger(name: str, known: Container[str]) -> str:
    """Return the known trigger name that `name` refers to, or `name` if there is none. An exact match wins."""
    default = default_trigger_name(name)
    return default if name not in known and default in known else name


def unescape(id_: str) -> str:
    """Restore the control characters of an id that the user copied from a table or a log line."""
    return _ESCAPE.sub(lambda match: match[0].encode().decode("unicode_escape"), id_)


class HistoryNames:
    """The triggers of an open history. It reads them once and lazily, because listing them requires a scan on Redis."""

    def __init__(self, history: HistoryStore) -> None:
        self._history = history

    @cached_property
    def records(self) -> dict[str, TriggerFacts]:
        """The records of the namespace's triggers."""
        try:
            return {} if self._history.notices is None else dict(read_facts(self._history.notices))
        except HistoryUnavailableError:  # a store may keep entries but no notices; in an outage, the next read fails too
            return {}

    @cached_property
    def namespaces(self) -> dict[str, set[str]]:
        """The triggers that have entries, by namespace."""
        return self._history.namespaces()

    @property
    def triggers(self) -> set[str]:
        """The triggers that have entries in the selected namespace."""
        return self.namespaces.get(self._history.namespace, set())

    def resolve(self, trigger: str, *keys: str) -> str:
        """Return the name under which the history stores this trigger. A trigger's `name=` wins over a destination's short form.

        The `keys` only help with a trigger that has no record.
        """
        default = default_trigger_name(trigger)
        if trigger == default or ((record := self.records.get(trigger)) and record.sources):
            return trigger
        if keys and self._has_entry(trigger, keys[:PAGE_SIZE]):
            return trigger
        if record is None and default in self.records:
            return default
        if self.namespaces:
            return match_trigger(trigger, self.triggers or self.records)
        if type(self._history).triggers_with_entries is not HistoryStore.triggers_with_entries:
            return match_trigger(trigger, self._history.triggers_with_entries([trigger, default]))
        return match_trigger(trigger, [name for name in (trigger, default) if self._has_entry(name, keys)])  # it cannot list them

    def looks_mistyped(self, trigger: str) -> bool:
        """Return whether the history has entries, but does not know this trigger in the selected namespace."""
        return trigger not in self.records and bool(self.namespaces) and trigger not in self.triggers

    def _has_entry(self, trigger: str, keys: Sequence[str]) -> bool:
        """Return whether the trigger has an entry for one of the keys or, without keys, any unfinished message."""
        history = self._history
        if keys:
            return any(any(_read(history, trigger, map(_own_ids, page))) for page in pages_of(keys))
        return any(chain(history.list_parked(trigger), history.list_parked(trigger, decided=True), history.list_pending(trigger)))


def pages_of(keys: Sequence[str]) -> Iterator[Sequence[str]]:
    """Split keys into the lists that `find_entries` takes."""
    return (keys[start : start + PAGE_SIZE] for start in range(0, len(keys), PAGE_SIZE))


def search_trigger(history: HistoryStore, trigger: str, key: str, read: Callable[[str], _Found]) -> _Found:
    """Return what `read` finds under the trigger's stored name. The name is resolved only if that can change the result."""
    found, default = read(trigger), default_trigger_name(trigger)
    if found or default == trigger:
        return found
    found_by_default = read(default)
    return found_by_default if found_by_default and HistoryNames(history).resolve(trigger, key) == default else found


def find_entries(history: HistoryStore, trigger: str, keys: Sequence[str], source: str | None = None) -> list[list[FoundEntry]]:
    """Return each key's entries, the latest first, in at most two calls. `trigger` is the stored name."""
    found = _read(history, trigger, (_with_source(_own_ids(key), source) for key in keys))
    missing = [position for position, entries in enumerate(found) if not entries]
    other_ids = (_with_source(_other_ids(keys[position]), source) for position in missing)
    for position, entries in zip(missing, _read(history, trigger, other_ids), strict=True):
        found[position] = entries
    return found


def _with_source(ids: list[tuple[str, str]], source: str | None) -> list[tuple[str, str]]:
    return ids if source is None else list(dict.fromkeys((id_, source) for id_, _ in ids))


def _own_ids(key: str) -> list[tuple[str, str]]:
    """Return the ids and sources under which a key can be stored. It may be the hashed form that a listing shows."""
    forms = dict.fromkeys((stored_id(key), stored_id_from_listing(key)))
    if "@" in key:  # the copy in one of several queues
        forms[_with_hashed_start(key, "@")] = None
    ids = [(form, source) for form in forms for source in (*SOURCES, SET_SOURCE)]
    if "#" in key:  # a correction
        forms[_with_hashed_start(key, "#")] = None
    if "#" in key or key.startswith("sha256:"):
        ids += [(form, source) for form in forms for source in SEPARATE_SOURCES]
    if key.startswith("none:"):
        ids.append((stored_id(key), MADE_UP_SOURCE))
    return ids


def _with_hashed_start(key: str, separator: str) -> str:
    start, _, end = key.rpartition(separator)
    return stored_id(f"{stored_id_from_listing(start)}{separator}{end}")


def _other_ids(key: str) -> list[tuple[str, str]]:
    """Return the ids that a key without an entry can stand for: it may be a sender's own message id, or have escapes."""
    ids = [(stored_id(jms_id), "JMSMessageID") for jms_id in dict.fromkeys(jms_ids(key))]
    return ids if (unescaped := unescape(key)) == key else ids + _own_ids(unescaped)


def _read(history: HistoryStore, trigger: str, groups: Iterable[list[tuple[str, str]]]) -> list[list[FoundEntry]]:
    listed = list(groups)
    wanted = list(dict.fromkeys(chain.from_iterable(listed)))
    entries = zip(wanted, history.lookup_many(trigger, wanted) if wanted else (), strict=True)
    found = {key: FoundEntry(*key, entry) for key, entry in entries if entry is not None}
    return [latest_first(found[key] for key in group if key in found) for group in listed]


def latest_first(entries: Iterable[FoundEntry]) -> list[FoundEntry]:
    """Put the latest entry first, but a join set before a member that has the same id, because only the set has the result."""
    return sorted(entries, key=lambda found: (found.entry.state is State.JOINED, found.entry.updated))
