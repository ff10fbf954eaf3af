"""Orders the visible messages of a queue by priority, then by sequence number.

Each of the ten priorities has a deque of new messages and a heap of requeued messages. Of their two heads, the message with the
lower sequence number is delivered next, so a requeued message regains its position without a search.

A new message that needs no special handling is queued *unwrapped*: as its content, without a `QueueEntry`. A batch of text messages
(`Texts`) is queued as one object. Entries are created when the messages are taken or when a caller needs all entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush, merge
from itertools import chain
from operator import itemgetter
from typing import cast

from jmsclient.message import PlainContent, Texts
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.queues.selection import remove_sequences
from jmsclient_embedded.settings import PRIORITIES
from jmsclient_embedded.states import MessageState

MIN_TEXT_BATCH = 16
"""The minimum number of message objects to create from a `Texts` batch at once. Creating them one by one costs twice as much."""
ReadyItem = QueueEntry | PlainContent | Texts


def count_non_persistent(items: Iterable[ReadyItem], wall: float) -> int:
    """Count the non-persistent messages that have not expired at `wall`. An unwrapped message never expires."""
    count = 0
    for item in items:
        has_expired = isinstance(item, QueueEntry) and item.expires_at is not None and item.expires_at <= wall
        if not item.persistent and not has_expired:
            count += item.remaining if isinstance(item, Texts) else 1
    return count


class ReadyMessages:
    """The visible messages of a queue, in delivery order."""

    __slots__ = ("_has_unwrapped", "_new", "_priority_mask", "_requeued", "_unrestricted", "has_stored_rows")

    def __init__(self) -> None:
        self._priority_mask = 0  # one bit for each priority that has messages
        self._unrestricted = True  # whether no message expires or excludes an owner
        self._has_unwrapped = False  # whether `_new` may hold `PlainContent` or `Texts` objects instead of entries
        self._new: tuple[deque[ReadyItem], ...] = tuple(deque() for _ in range(PRIORITIES))
        self._requeued: tuple[list[tuple[int, QueueEntry]], ...] = tuple([] for _ in range(PRIORITIES))
        self.has_stored_rows = False
        """Whether the persistent messages that are queued without a `QueueEntry` have rows in the store."""

    def __bool__(self) -> bool:
        return bool(self._priority_mask)

    def put(self, entry: QueueEntry) -> None:
        """Insert a message at the position given by its priority and sequence number."""
        level = entry.priority
        new = self._new[level]
        if not new or new[-1].sequence < entry.sequence:
            new.append(entry)
        else:
            heappush(self._requeued[level], (entry.sequence, entry))
        self._priority_mask |= 1 << level
        if entry.expires_at is not None or entry.excluded_owners is not None:
            self._unrestricted = False

    def put_new(self, entries: Iterable[QueueEntry]) -> None:
        """Insert messages in order. They must not expire and must never have been delivered."""
        new = self._new
        mask = self._priority_mask
        for entry in entries:
            level = entry.priority
            priority_deque = new[level]
            if not priority_deque or priority_deque[-1].sequence < entry.sequence:
                priority_deque.append(entry)
            else:
                heappush(self._requeued[level], (entry.sequence, entry))
            mask |= 1 << level
        self._priority_mask = mask

    def put_last(self, contents: Iterable[PlainContent]) -> None:
        """Append messages without creating a `QueueEntry` for each.

        The messages must not expire, and must be in order and newer than all queued messages.
        """
        new = self._new
        mask = self._priority_mask
        for content in contents:
            level = content.priority
            new[level].append(content)
            mask |= 1 << level
        self._priority_mask = mask
        self._has_unwrapped = True

    def put_texts(self, texts: Texts) -> bool:
        """Append a batch of text messages as one object. Returns False, and adds nothing, if a newer message is already queued."""
        new = self._new[texts.priority]
        if new and new[-1].sequence > texts.first:
            return False
        new.append(texts)
        self._priority_mask |= 1 << texts.priority
        self._has_unwrapped = True
        return True

    def _entries(self) -> tuple[deque[QueueEntry], ...]:
        """Create a `QueueEntry` for every message that lacks one, and return the deques of new messages."""
        if self._has_unwrapped:
            self._has_unwrapped = False
            for new in self._new:
                entries: list[QueueEntry] = []
                for message in new:
                    if isinstance(message, Texts):
                        entries += map(self._entry, message.take(message.remaining))
                    else:
                        entries.append(self._entry(message) if isinstance(message, PlainContent) else message)
                new.clear()
                new.extend(entries)
        return cast(tuple[deque[QueueEntry], ...], self._new)

    def _entry(self, content: PlainContent) -> QueueEntry:
        entry = QueueEntry(content.sequence, content, stored=self.has_stored_rows and content.persistent)
        entry.state = MessageState.VISIBLE
        return entry

    def take(self, max_count: int, owner_number: int, wall: float) -> tuple[Sequence[QueueEntry | PlainContent], list[QueueEntry]]:
        """Remove up to `max_count` messages for an owner. Returns them and the expired messages that were found on the way.

        This is a hot path. In the usual case, all messages are new, have one priority, never expire and exclude no owner.
        """
        level = self._priority_mask.bit_length() - 1
        has_one_priority = self._priority_mask and self._priority_mask == 1 << level
        if not has_one_priority or not self._unrestricted or self._requeued[level]:
            return self._take_checking_each(max_count, owner_number, wall)
        new = self._new[level]
        assigned: list[QueueEntry | PlainContent] = []
        while new and len(assigned) < max_count:
            first = new.popleft()
            if type(first) is Texts:
                assigned += first.take(max_count - len(assigned))
                if first.remaining:
                    new.appendleft(first)
            else:
                assigned.append(first)  # type: ignore[arg-type]  # `first` is never a `Texts` batch here
        if not new:
            self._priority_mask = 0
        return assigned, []

    def _take_checking_each(
        self, max_count: int, owner_number: int, wall: float
    ) -> tuple[Sequence[QueueEntry | PlainContent], list[QueueEntry]]:
        """Take messages in the general case: merge each priority's new and requeued messages, and check expiry and exclusion."""
        assigned: list[QueueEntry | PlainContent] = []
        expired: list[QueueEntry] = []
        excluded: list[QueueEntry] = []
        while self._priority_mask and len(assigned) < max_count:
            level = self._priority_mask.bit_length() - 1
            new, requeued = self._new[level], self._requeued[level]
            while len(assigned) < max_count:
                head = new[0] if new else None
                if type(head) is Texts:
                    new.popleft()
                    new.extendleft(reversed(head.take(head.remaining)))
                    head = new[0]
                if requeued and (head is None or requeued[0][0] < head.sequence):
                    entry: ReadyItem = heappop(requeued)[1]
                elif head is not None:
                    entry = new.popleft()
                else:
                    break
                if type(entry) is PlainContent:
                    assigned.append(entry)
                    continue
                assert type(entry) is QueueEntry
                if entry.expires_at is not None and entry.expires_at <= wall:
                    expired.append(entry)
                    if entry.unit is not None:
                        # End the batch, because the next message in this unit of order becomes visible and may have to be delivered
                        # first.
                        max_count = 0
                elif entry.excluded_owners is not None and owner_number in entry.excluded_owners:
                    excluded.append(entry)
                else:
                    assigned.append(entry)
            if not new and not requeued:
                self._priority_mask &= ~(1 << level)
        if not self._priority_mask:
            self._unrestricted = True
        for entry in excluded:
            self.put(entry)
        return assigned, expired

    def take_unwrapped(self, max_count: int) -> list[PlainContent]:
        """Remove and return up to `max_count` messages without a `QueueEntry` from the head of the queue.

        Returns an empty list if this fast path does not apply.
        """
        mask = self._priority_mask
        level = mask.bit_length() - 1
        if not mask or not self._unrestricted or self.has_stored_rows or mask != 1 << level or self._requeued[level]:
            return []
        new = self._new[level]
        assigned: list[PlainContent] = []
        while new and len(assigned) < max_count:
            first = new[0]
            if type(first) is Texts:
                if max_count - len(assigned) < MIN_TEXT_BATCH < first.remaining:
                    new.extendleft(reversed(first.take(MIN_TEXT_BATCH)))
                    continue
                assigned += first.take(max_count - len(assigned))
                if first.remaining:
                    break
            elif type(first) is PlainContent:
                assigned.append(first)
            else:
                break
            new.popleft()
        if not new:
            self._priority_mask = 0
        return assigned

    def remove(self, entries: Collection[QueueEntry]) -> None:
        """Remove these messages, wherever they are in the order."""
        new_by_priority = self._entries()
        sequences_by_priority: dict[int, set[int]] = {}
        for entry in entries:
            sequences_by_priority.setdefault(entry.priority, set()).add(entry.sequence)
        for level, sequences in sequences_by_priority.items():
            new, requeued = new_by_priority[level], self._requeued[level]
            if len(sequences) * 8 < len(new):
                remove_sequences(new, requeued, sequences)
            else:  # for many messages, one pass over the deque is cheaper than a search for each
                kept_entries = [entry for entry in new if entry.sequence not in sequences]
                new.clear()
                new.extend(kept_entries)
                requeued[:] = [item for item in requeued if item[0] not in sequences]
                heapify(requeued)
            if not new and not requeued:
                self._priority_mask &= ~(1 << level)

    def __iter__(self) -> Iterator[QueueEntry]:
        """Iterate over the messages in delivery order. This sorts each priority that has requeued messages."""
        new_by_priority = self._entries()
        for level in reversed(range(PRIORITIES)):
            new, requeued = new_by_priority[level], self._requeued[level]
            if requeued:
                yield from sorted((*new, *(entry for _, entry in requeued)), key=lambda entry: entry.sequence)
            else:
                yield from new

    def count_non_persistent(self, wall: float) -> int:
        """Count without creating entries, which would be slow on a long queue."""
        items = chain(*self._new, (entry for _, entry in chain(*self._requeued)))
        return count_non_persistent(items, wall)

    def snapshot(self) -> Iterator[QueueEntry]:
        """Return an iterator over the current messages in order, which stays valid when the queue changes.

        A message that has left the queue in the meantime is skipped or is no longer `VISIBLE`. A message without a `QueueEntry` is
        yielded as a temporary entry and stays unchanged on the queue, so opening a browser on a long queue is fast.
        """
        if not self._has_unwrapped:
            return iter(list(self))
        return chain(*map(self._snapshot_of, reversed(range(PRIORITIES))))

    def _snapshot_of(self, level: int) -> Iterator[QueueEntry]:
        new = self._new[level]
        remaining = {message.first: message.remaining for message in new if type(message) is Texts}
        waiting = merge(_with_sequences(list(new), remaining), sorted(self._requeued[level]), key=itemgetter(0))
        index, first = next(((index, message) for index, message in enumerate(new) if type(message) is not QueueEntry), (0, None))

        def is_unchanged() -> bool:
            """Return whether all messages without a `QueueEntry` are still in the same position on the queue.

            Only the first such message is checked, because it is always the first to be removed or converted to an entry.
            """
            return (
                index < len(new) and new[index] is first and (type(first) is not Texts or first.remaining == remaining[first.first])
            )

        return self._iter_snapshot(waiting, is_unchanged)

    def _iter_snapshot(self, waiting: Iterable[tuple[int, ReadyItem]], is_unchanged: Callable[[], bool]) -> Iterator[QueueEntry]:
        entries: dict[int, QueueEntry] | None = None
        for sequence, message in waiting:
            if isinstance(message, QueueEntry):
                yield message
            elif is_unchanged():
                yield self._entry(message.peek(sequence) if isinstance(message, Texts) else message)
            else:
                if entries is None:
                    entries = {entry.sequence: entry for entry in self.in_any_order()}
                if sequence in entries:
                    yield entries[sequence]

    def in_any_order(self) -> Iterator[QueueEntry]:
        """Iterate over the messages without sorting them, which is cheaper than `iter`."""
        for new, requeued in zip(self._entries(), self._requeued, strict=True):
            yield from new
            yield from (entry for _, entry in requeued)


def _with_sequences(waiting: list[ReadyItem], remaining: dict[int, int]) -> Iterator[tuple[int, ReadyItem]]:
    """Yield each message's sequence number with the item that holds the message.

    `remaining` maps the first sequence number of each `Texts` batch to the number of its messages that are still queued.
    """
    for message in waiting:
        count = remaining[message.first] if type(message) is Texts else 1
        for sequence in range(message.sequence - count + 1, message.sequence + 1):
            yield sequence, message
