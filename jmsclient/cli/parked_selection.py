"""The parked messages that `in-doubt decide` has selected, which may be too many to keep in memory."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from tempfile import SpooledTemporaryFile
from typing import NamedTuple, Self

from jmsclient.history.commands import Entry, State
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import ParkedMessage

PREVIEW_ROWS = 20
PAGE_SIZE = 250
"""The number of messages per call to the history."""
MAX_MEMORY_BYTES = 4 << 20


class SelectedMessage(NamedTuple):
    """The key of a selected message. Its `attempt` changes if it runs again."""

    trigger: str
    id: str
    source: str
    attempt: int


class ParkedSelection:
    """A list of parked messages that moves to a temporary file as it grows. `first` and `groups` are for its preview."""

    def __init__(self) -> None:
        self.count = 0
        self.first: list[ParkedMessage] = []
        self.groups: Counter[tuple[str, str]] = Counter()
        """The number of messages by trigger and reason."""
        self._file = SpooledTemporaryFile(MAX_MEMORY_BYTES)  # noqa: SIM115  # closed by `__exit__`

    def add(self, message: ParkedMessage) -> None:
        self.count += 1
        self.groups[message.trigger, message.reason] += 1
        if len(self.first) < PREVIEW_ROWS:
            self.first.append(replace(message, envelope=b"", has_envelope=False))
        self._file.write(json.dumps([message.trigger, message.id, message.source, message.attempt]).encode() + b"\n")

    def pages(self) -> Iterator[list[SelectedMessage]]:
        """Yield the messages in the order in which they were added."""
        self._file.seek(0)
        while page := [SelectedMessage(*json.loads(line)) for line in islice(self._file, PAGE_SIZE)]:
            yield page

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()


def still_undecided(history: DocumentHistory, messages: Sequence[SelectedMessage]) -> list[SelectedMessage]:
    """Leave out the messages that were decided, or ran again, after they were selected."""
    entries = entries_of(history, messages)
    return [message for message, entry in zip(messages, entries, strict=True) if _is_undecided(entry, message.attempt)]


def entries_of(history: DocumentHistory, messages: Sequence[SelectedMessage | ParkedMessage]) -> list[Entry | None]:
    """Look up each message's entry, with one call per trigger."""
    ids_by_trigger = defaultdict(list)
    for message in messages:
        ids_by_trigger[message.trigger].append((message.id, message.source))
    entries = {trigger: iter(history.lookup_many(trigger, ids)) for trigger, ids in ids_by_trigger.items()}
    return [next(entries[message.trigger]) for message in messages]


def _is_undecided(entry: Entry | None, attempt: int) -> bool:
    if entry is None or entry.attempt != attempt:
        return False
    return entry.decision is None if entry.state is State.IN_DOUBT else entry.state is State.PROCESSING and not entry.lease_alive
