"""Holds a queue's messages in the state `send`, which are uncommitted or still being stored.

Runs under the broker's lock. A batch of text messages (`Texts`) stays one object until a caller needs its entries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from jmsclient.message import Texts
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.states import MessageState


class UncommittedMessages:
    """The messages of one queue that are uncommitted or still being stored. `len` counts messages, not batches."""

    def __init__(self) -> None:
        self._entries: dict[int, QueueEntry] = {}
        self._texts: dict[int, Texts] = {}  # keyed by the sequence number of the batch's first message

    def __len__(self) -> int:
        return len(self._entries) + sum(map(len, self._texts.values()))

    def hold(self, entries: Iterable[QueueEntry], *, transacted: bool) -> tuple[int, int]:
        """Put messages into the state `send`. Returns their number and total size in bytes."""
        count = size = 0
        for entry in entries:
            entry.state = MessageState.SEND
            entry.transacted = transacted
            self._entries[entry.sequence] = entry
            count += 1
            size += entry.size
        return count, size

    def release(self, entries: Sequence[QueueEntry]) -> int:
        """Remove messages that are leaving the state `send`, and return their total size in bytes."""
        if len(self._entries) == len(entries):  # usually all held messages are released together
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
        """Give each message a new sequence number."""
        for entry in entries:
            del self._entries[entry.sequence]
            entry.sequence = next_sequence()
            self._entries[entry.sequence] = entry

    def hold_texts(self, texts: Texts) -> None:
        """Hold a batch of text messages as one object until it is stored. Its sequence numbers must already be assigned."""
        self._texts[texts.first] = texts

    def release_texts(self, texts: Texts) -> list[QueueEntry] | None:
        """Remove a batch of text messages. Returns its entries if any were created in the meantime, and otherwise None."""
        if self._texts.pop(texts.first, None) is not None:
            return None
        entries = [self._entries[sequence] for sequence in range(texts.first, texts.first + len(texts))]
        self.release(entries)
        return entries

    def entries(self) -> Iterator[QueueEntry]:
        """Iterate over the entries of all messages. This permanently converts each `Texts` batch to entries."""
        for texts in self._texts.values():
            self.hold(create_text_entries(texts), transacted=False)
        self._texts.clear()
        return iter(self._entries.values())


def create_text_entries(texts: Texts) -> list[QueueEntry]:
    """Create an entry for each message in a batch of stored text messages."""
    return [QueueEntry(number, content, stored=True) for number, content in enumerate(texts, texts.first)]
