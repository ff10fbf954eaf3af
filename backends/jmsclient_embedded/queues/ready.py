"""Orders the visible messages of a queue by priority, then by sequence number.

Each of the ten priorities has a deque of new messages and a heap of requeued ones. The smaller head goes next, so a requeued
message regains its position without a search. A plain new message is stored as bare content, and a batch of texts as one
object, until it is taken or a caller needs all entries.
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
from jmsclient_embedded.queues.selection import cut
from jmsclient_embedded.settings import PRIORITIES
from jmsclient_embedded.states import MessageState

HANDFUL = 16
"""Texts that are made at once where fewer are asked for: one by one, each would cost twice as much."""
Waiting = QueueEntry | PlainContent | Texts


class Ready:
    """What can be taken."""

    __slots__ = ("_bare", "_mask", "_new", "_plain", "_returned", "stores")

    def __init__(self) -> None:
        self._mask = 0  # a bit for each priority that has something
        self._plain = True  # none of what is here expires or is barred to anybody
        self._bare = False  # some of `_new` are contents, or texts
        self._new: tuple[deque[Waiting], ...] = tuple(deque() for _ in range(PRIORITIES))
        self._returned: tuple[list[tuple[int, QueueEntry]], ...] = tuple([] for _ in range(PRIORITIES))
        self.stores = False
        """Contents that wait here and are persistent have rows in the store."""

    def __bool__(self) -> bool:
        return bool(self._mask)

    def put(self, entry: QueueEntry) -> None:
        """Add a message at its place in the order."""
        level = entry.priority
        new = self._new[level]
        if not new or new[-1].sequence < entry.sequence:
            new.append(entry)
        else:
            heappush(self._returned[level], (entry.sequence, entry))
        self._mask |= 1 << level
        if entry.expires_at is not None or entry.barred is not None:
            self._plain = False

    def put_new(self, entries: Iterable[QueueEntry]) -> None:
        """Add messages that do not expire and that nobody has had, each at its place in the order."""
        new, mask = self._new, self._mask
        for entry in entries:
            level = entry.priority
            line = new[level]
            if not line or line[-1].sequence < entry.sequence:
                line.append(entry)
            else:
                heappush(self._returned[level], (entry.sequence, entry))
            mask |= 1 << level
        self._mask = mask

    def put_last(self, contents: Iterable[PlainContent]) -> None:
        """Visible messages that do not expire, whose sequence numbers are higher than all that are here, in order."""
        new, mask = self._new, self._mask
        for content in contents:
            level = content.priority
            new[level].append(content)
            mask |= 1 << level
        self._mask = mask
        self._bare = True

    def put_texts(self, texts: Texts) -> bool:
        """Add texts that were sent together, as one object. False, and nothing is added, where a message with a higher number waits
        already."""
        new = self._new[texts.priority]
        if new and new[-1].sequence > texts.first:
            return False
        new.append(texts)
        self._mask |= 1 << texts.priority
        self._bare = True
        return True

    def _entries(self) -> tuple[deque[QueueEntry], ...]:
        """Make entries of all that waits bare, because somebody looks at them."""
        if self._bare:
            self._bare = False
            for new in self._new:
                entries: list[QueueEntry] = []
                for one in new:
                    if isinstance(one, Texts):
                        entries += map(self._entry, one.take(one.left))
                    else:
                        entries.append(self._entry(one) if isinstance(one, PlainContent) else one)
                new.clear()
                new.extend(entries)
        return cast(tuple[deque[QueueEntry], ...], self._new)

    def _entry(self, content: PlainContent) -> QueueEntry:
        entry = QueueEntry(content.sequence, content, stored=self.stores and content.persistent)
        entry.state = MessageState.VISIBLE
        return entry

    def take(self, most: int, number: int, wall: float) -> tuple[Sequence[QueueEntry | PlainContent], list[QueueEntry]]:
        """Up to `most` for the receiver with this number, and those that were found expired on the way.

        Hot path: one loop, and a short one where all that is here is new, of one priority, and free for everybody.
        """
        if self._plain and self._mask:
            level = self._mask.bit_length() - 1
            new = self._new[level]
            if self._mask == 1 << level and not self._returned[level]:
                granted: list[QueueEntry | PlainContent] = []
                while new and len(granted) < most:
                    first = new.popleft()
                    if type(first) is Texts:
                        granted += first.take(most - len(granted))
                        if first.left:
                            new.appendleft(first)
                    else:
                        granted.append(first)  # type: ignore[arg-type]  # no texts
                if not new:
                    self._mask = 0
                return granted, []
        granted = []
        expired: list[QueueEntry] = []
        barred: list[QueueEntry] = []
        while self._mask and len(granted) < most:
            level = self._mask.bit_length() - 1
            new, returned = self._new[level], self._returned[level]
            while len(granted) < most:
                head = new[0] if new else None
                if type(head) is Texts:
                    new.popleft()
                    new.extendleft(reversed(head.take(head.left)))
                    head = new[0]
                if returned and (head is None or returned[0][0] < head.sequence):
                    entry: Waiting = heappop(returned)[1]
                elif head is not None:
                    entry = new.popleft()
                else:
                    break
                if type(entry) is PlainContent:
                    granted.append(entry)
                    continue
                assert type(entry) is QueueEntry
                if entry.expires_at is not None and entry.expires_at <= wall:
                    expired.append(entry)
                    if entry.unit is not None:
                        most = 0  # end the batch: its successor becomes visible, and may be next
                elif entry.barred is not None and number in entry.barred:
                    barred.append(entry)
                else:
                    granted.append(entry)
            if not new and not returned:
                self._mask &= ~(1 << level)
        if not self._mask:
            self._plain = True
        for entry in barred:
            self.put(entry)
        return granted, expired

    def take_bare(self, most: int) -> list[PlainContent]:
        """`take`, as long as what comes next waits bare and is free for everybody; nothing where it does not."""
        mask = self._mask
        level = mask.bit_length() - 1
        if not mask or not self._plain or self.stores or mask != 1 << level or self._returned[level]:
            return []
        new = self._new[level]
        granted: list[PlainContent] = []
        while new and len(granted) < most:
            first = new[0]
            if type(first) is Texts:
                if most - len(granted) < HANDFUL < first.left:
                    new.extendleft(reversed(first.take(HANDFUL)))
                    continue
                granted += first.take(most - len(granted))
                if first.left:
                    break
            elif type(first) is PlainContent:
                granted.append(first)
            else:
                break
            new.popleft()
        if not new:
            self._mask = 0
        return granted

    def remove(self, entries: Collection[QueueEntry]) -> None:
        """Take these out of the middle."""
        everything = self._entries()
        levels: dict[int, set[int]] = {}
        for entry in entries:
            levels.setdefault(entry.priority, set()).add(entry.sequence)
        for level, sequences in levels.items():
            new, returned = everything[level], self._returned[level]
            if len(sequences) * 8 < len(new):
                cut(new, returned, sequences)
            else:  # one walk instead of many searches
                keep = [entry for entry in new if entry.sequence not in sequences]
                new.clear()
                new.extend(keep)
                returned[:] = [one for one in returned if one[0] not in sequences]
                heapify(returned)
            if not new and not returned:
                self._mask &= ~(1 << level)

    def __iter__(self) -> Iterator[QueueEntry]:
        """The messages in the order in which they would be taken. Sorts what came back."""
        everything = self._entries()
        for level in reversed(range(PRIORITIES)):
            new, returned = everything[level], self._returned[level]
            if returned:
                yield from sorted((*new, *(entry for _, entry in returned)), key=lambda entry: entry.sequence)
            else:
                yield from new

    def snapshot(self) -> Iterator[QueueEntry]:
        """What waits now, in order, for a browser that may read on after the queue has changed. A message that has left by then is
        left out or is not `VISIBLE`. What waits bare stays so and is shown as a copy, so a long queue is opened at once."""
        if not self._bare:
            return iter(list(self))
        return chain(*map(self._snapshot_of, reversed(range(PRIORITIES))))

    def _snapshot_of(self, level: int) -> Iterator[QueueEntry]:
        new = self._new[level]
        left = {one.first: one.left for one in new if type(one) is Texts}
        waiting = merge(_numbered(list(new), left), sorted(self._returned[level]), key=itemgetter(0))
        index, first = next(((index, one) for index, one in enumerate(new) if type(one) is not QueueEntry), (0, None))

        def undisturbed() -> bool:
            """No bare message leaves, or becomes an entry, before the first of them does."""
            return index < len(new) and new[index] is first and (type(first) is not Texts or first.left == left[first.first])

        return self._shown(waiting, undisturbed)

    def _shown(self, waiting: Iterable[tuple[int, Waiting]], undisturbed: Callable[[], bool]) -> Iterator[QueueEntry]:
        entries: dict[int, QueueEntry] | None = None
        for sequence, one in waiting:
            if isinstance(one, QueueEntry):
                yield one
            elif undisturbed():
                yield self._entry(one.peek(sequence) if isinstance(one, Texts) else one)
            else:
                if entries is None:
                    entries = {entry.sequence: entry for entry in self.in_any_order()}
                if sequence in entries:
                    yield entries[sequence]

    def in_any_order(self) -> Iterator[QueueEntry]:
        """Cheaper: as they lie."""
        for new, returned in zip(self._entries(), self._returned, strict=True):
            yield from new
            yield from (entry for _, entry in returned)


def _numbered(waiting: list[Waiting], left: dict[int, int]) -> Iterator[tuple[int, Waiting]]:
    """The number of each message, with what stands for it. `left` says how many of each `Texts` count, by its `first`."""
    for one in waiting:
        count = left[one.first] if type(one) is Texts else 1
        for sequence in range(one.sequence - count + 1, one.sequence + 1):
            yield sequence, one
