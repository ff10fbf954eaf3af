"""Collects the next batch of store writes while the current one is written, and tracks the callers waiting for each.

Runs under the broker's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from jmsclient.errors import JmsClientError
from jmsclient.message import Texts
from jmsclient_embedded.broker.executor import StepFuture
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.queues.transaction import SentPart
from jmsclient_embedded.store.changes import Changes

RETRY_DELAY = 1.0
"""Seconds until settlements that could not be written are tried again, unless a send comes first."""


@dataclass(frozen=True, slots=True)
class PendingSend:
    """Messages of one send; `done`, called with None or the error, is None where no one waits (a transfer to an error
    destination)."""

    dispatch_queue: DispatchQueue
    entries: list[QueueEntry]
    done: Callable[[JmsClientError | None], None] | None

    @property
    def sequences(self) -> Iterable[int]:
        """The messages' sequence numbers, whether they have rows or not."""
        return [entry.sequence for entry in self.entries]

    def end(self, wall: float) -> None:
        """T5: they are stored."""
        self.dispatch_queue.queue.end_send(self.entries, wall)

    def fail(self) -> None:
        """T6: they are not."""
        self.dispatch_queue.queue.fail_send(self.entries)


@dataclass(frozen=True, slots=True)
class PendingTexts:
    """A send of texts that stay one object, and waits to be stored."""

    dispatch_queue: DispatchQueue
    texts: Texts
    done: Callable[[JmsClientError | None], None] | None

    @property
    def sequences(self) -> Iterable[int]:
        """The messages' sequence numbers."""
        return range(self.texts.first, self.texts.first + len(self.texts))

    def end(self, wall: float) -> None:
        """T5: they are stored."""
        self.dispatch_queue.queue.end_texts(self.texts, wall)

    def fail(self) -> None:
        """T6: they are not."""
        self.dispatch_queue.queue.fail_texts(self.texts)


@dataclass(frozen=True, slots=True)
class PendingCommit:
    """A transaction that ends: all of it is written or nothing. `end` is called with whether it is."""

    sent: Sequence[SentPart]
    accepted: Mapping[DispatchQueue, Mapping[int, QueueEntry]]
    future: StepFuture[None]
    end: Callable[[bool], None]

    def inserted(self) -> set[int]:
        """The numbers of the rows that the commit makes."""
        return {entry.sequence for part in self.sent for entry in part.entries if entry.stored}

    def deleted(self) -> set[int]:
        """The numbers of the rows that the commit removes."""
        return {entry.sequence for entries in self.accepted.values() for entry in entries.values() if entry.stored}


@dataclass(slots=True)
class WriteBatch:
    """What one transaction of the store writes, and who hears of it."""

    changes: Changes = field(default_factory=Changes)
    sends: list[PendingSend | PendingTexts] = field(default_factory=list)
    commits: list[PendingCommit] = field(default_factory=list)
    waiters: list[StepFuture[None]] = field(default_factory=list)

    def has_waiters(self) -> bool:
        """Whether somebody waits for the batch, because a send or commit is in it."""
        return bool(self.commits) or any(send.done is not None for send in self.sends)


class GroupCommit:
    """The batches of a store: `next` gathers changes while `running` is being written."""

    def __init__(self) -> None:
        self.next = WriteBatch()
        self.running: WriteBatch | None = None
        self._not_before = 0.0

    def begin(self, now: float, *, ignore_backoff: bool) -> WriteBatch | None:
        """The batch to write now, or None where there is nothing, or, after a failure, not yet (`ignore_backoff`: yet)."""
        batch = self.next
        if not batch.changes:
            return None
        if now < self._not_before and not ignore_backoff and not batch.has_waiters():
            return None
        self.next, self.running = WriteBatch(), batch
        return batch

    def seconds_until_due(self, now: float) -> float | None:
        """Seconds until `begin` gives a batch, or None."""
        return max(0.0, self._not_before - now) if self.next.changes else None

    def join(self, future: StepFuture[None]) -> None:
        """Give the answer when everything that was handed over so far is written."""
        if self.next.changes:
            self.next.waiters.append(future)
        elif self.running is not None:
            self.running.waiters.append(future)
        else:
            future.set_result()

    def succeeded(self) -> None:
        """`running` is written."""
        self.running = None
        self._not_before = 0.0

    def failed(self, batch: WriteBatch, now: float) -> list[PendingSend | PendingTexts]:
        """Nothing of `batch` is written: its settlements and transfers wait for the next; returns the sends that fail, as its
        commits do."""
        failed = [send for send in batch.sends if send.done is not None]
        lost = {sequence for send in failed for sequence in send.sequences}
        kept = batch.changes
        for commit in batch.commits:
            lost |= commit.inserted()
        undone = {sequence for commit in batch.commits for sequence in commit.deleted()}
        kept.inserts = kept.without(lost)
        kept.deletes = [sequence for sequence in kept.deletes if sequence not in undone]
        self.next.changes = kept.then(self.next.changes)
        self.next.sends[:0] = [send for send in batch.sends if send.done is None]
        self.running = None
        self._not_before = now + RETRY_DELAY
        return failed
