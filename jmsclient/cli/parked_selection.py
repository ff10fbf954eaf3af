"""The parked messages that `in-doubt decide` has selected, which may be too many to keep in memory."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from tempfile import SpooledTemporaryFile
from typing import NamedTuple, Self

from jmsclient.history.commands import Decide, Entry, SeenState
from jmsclient.history.decisions import seen_state
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import ParkedMessage

PREVIEW_ROWS = 20
PAGE_SIZE = 250
"""The number of messages per call to the history."""
MAX_MEMORY_BYTES = 4 << 20


class SelectedMessage(NamedTuple):
    """The key of a selected message, and its `SeenState`."""

    trigger: str
    id: str
    source: str
    attempt: int
    decision: str | None
    decided_by: str | None

    def command(self, decision: str, by: str) -> Decide:
        """Return a decision that the store refuses if the message was decided, or has run again, since it was selected."""
        seen = SeenState(self.attempt, self.decision, self.decided_by)
        return Decide(trigger=self.trigger, id=self.id, source=self.source, token="", decision=decision, by=by, seen=seen)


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
        self._file.write(json.dumps([message.trigger, message.id, message.source, *seen_state(message)]).encode() + b"\n")

    def pages(self) -> Iterator[list[SelectedMessage]]:
        """Yield the messages in the order in which they were added."""
        self._file.seek(0)
        while page := [SelectedMessage(*json.loads(line)) for line in islice(self._file, PAGE_SIZE)]:
            yield page

    def among(self, messages: Iterable[ParkedMessage]) -> Iterator[ParkedMessage]:
        """Yield those of a later listing's messages that were selected, and have neither been decided nor run since."""
        selected = {hash(key) for page in self.pages() for key in page}  # a hash needs a tenth of a key's memory
        return (each for each in messages if hash((each.trigger, each.id, each.source, *seen_state(each))) in selected)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()


def entries_of(history: DocumentHistory, messages: Sequence[ParkedMessage]) -> list[Entry | None]:
    """Look up each message's entry, with one call per trigger."""
    ids_by_trigger = defaultdict(list)
    for message in messages:
        ids_by_trigger[message.trigger].append((message.id, message.source))
    entries = {trigger: iter(history.lookup_many(trigger, ids)) for trigger, ids in ids_by_trigger.items()}
    return [next(entries[message.trigger]) for message in messages]
