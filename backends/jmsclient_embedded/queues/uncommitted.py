"""Holds a queue's messages in the state `send`: those that are uncommitted or still being stored.

Runs under the broker's lock. A batch of texts stays one object until a caller needs its entries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from jmsclient.message import Texts
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.states import MessageState


class UncommittedMessages:
    """See the module. `len` is the number of messages."""

    def __init__(self) -> None:
        self._entries: dict[int, QueueEntry] = {}
        self._texts: dict[int, Texts] = {}  # by the number of the first

    def __len__(self) -> int:
        return len(self._entries) + sum(map(len, self._texts.values()))

    def hold(self, entries: Iterable[QueueEntry], *, transacted: bool) -> tuple[int, int]:
        """Nobody may see these yet; how many they are, and their bytes."""
        count = size = 0
        for entry in entries:
            entry.state = MessageState.SEND
            entry.transacted = transacted
            self._entries[entry.sequence] = entry
            count += 1
            size += entry.size
        return count, size

    def release(self, entries: Sequence[QueueEntry]) -> int:
        """Messages leave the state `send`. Returns how many bytes they have."""
        if len(self._entries) == len(entries):  # nearly always
            self._entries.clear()
        else:
            for entry in entries:
                del self._entries[entry.sequence]
        size = 0
        for entry in entries:
            if entry.transacted:
                entry.transacted = False
            size += entry.size
        return size

    def renumber(self, entries: Iterable[QueueEntry], next_sequence: Callable[[], int]) -> None:
        """Each takes the next place in the order."""
        for entry in entries:
            del self._entries[entry.sequence]
            entry.sequence = next_sequence()
            self._entries[entry.sequence] = entry

    def hold_texts(self, texts: Texts) -> None:
        """Remember texts that are being stored, as one object; they have their numbers already."""
        self._texts[texts.first] = texts

    def release_texts(self, texts: Texts) -> list[QueueEntry] | None:
        """Texts leave the state `send`. Returns the entries that were made of them, or None where nobody looked at them."""
        if self._texts.pop(texts.first, None) is not None:
            return None
        entries = [self._entries[sequence] for sequence in range(texts.first, texts.first + len(texts))]
        self.release(entries)
        return entries

    def entries(self) -> Iterator[QueueEntry]:
        """All uncommitted messages as entries; texts become entries for good."""
        for texts in self._texts.values():
            self.hold(entries_of(texts), transacted=False)
        self._texts.clear()
        return iter(self._entries.values())


def entries_of(texts: Texts) -> list[QueueEntry]:
    """The entries of texts that are being stored, or were; they are made now."""
    return [QueueEntry(number, content, stored=True) for number, content in enumerate(texts, texts.first)]
