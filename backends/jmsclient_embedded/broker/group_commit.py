"""Collects the next batch of store writes while the current batch is written, and tracks the callers that wait for each batch.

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
"""The seconds to wait before retrying a failed write of settlements. A new send starts the retry earlier."""


@dataclass(frozen=True, slots=True)
class PendingSend:
    """The messages of one send that wait to be stored.

    `done` is called with the error, or with None on success. A transfer to another queue has no `done` callback, because no caller
    waits for it.
    """

    dispatch_queue: DispatchQueue
    entries: list[QueueEntry]
    done: Callable[[JmsClientError | None], None] | None

    @property
    def sequences(self) -> Iterable[int]:
        """The sequence numbers of all messages in the send, including those that are not stored."""
        return [entry.sequence for entry in self.entries]

    def end(self, wall: float) -> None:
        """Enqueue the messages, now that they are stored (transition T5)."""
        self.dispatch_queue.queue.end_send(self.entries, wall)

    def fail(self) -> None:
        """Drop the messages, because they could not be stored (transition T6)."""
        self.dispatch_queue.queue.fail_send(self.entries)


@dataclass(frozen=True, slots=True)
class PendingTexts:
    """A batch of text messages that waits to be stored, held as a single `Texts` object."""

    dispatch_queue: DispatchQueue
    texts: Texts
    done: Callable[[JmsClientError | None], None] | None

    @property
    def sequences(self) -> Iterable[int]:
        """The messages' sequence numbers."""
        return range(self.texts.first, self.texts.first + len(self.texts))

    def end(self, wall: float) -> None:
        """Enqueue the messages, now that they are stored (transition T5)."""
        self.dispatch_queue.queue.end_texts(self.texts, wall)

    def fail(self) -> None:
        """Drop the messages, because they could not be stored (transition T6)."""
        self.dispatch_queue.queue.fail_texts(self.texts)


@dataclass(frozen=True, slots=True)
class PendingCommit:
    """A session's commit that waits to be written atomically. `end` is called with whether the write succeeded."""

    sent: Sequence[SentPart]
    accepted: Mapping[DispatchQueue, Mapping[int, QueueEntry]]
    future: StepFuture[None]
    end: Callable[[bool], None]

    def inserted(self) -> set[int]:
        """Return the sequence numbers of the rows that the commit inserts."""
        return {entry.sequence for part in self.sent for entry in part.entries if entry.stored}

    def deleted(self) -> set[int]:
        """Return the sequence numbers of the rows that the commit deletes."""
        return {entry.sequence for entries in self.accepted.values() for entry in entries.values() if entry.stored}


@dataclass(slots=True)
class WriteBatch:
    """The changes of one store transaction, and the sends, commits and flushes that wait for it."""

    changes: Changes = field(default_factory=Changes)
    sends: list[PendingSend | PendingTexts] = field(default_factory=list)
    commits: list[PendingCommit] = field(default_factory=list)
    waiters: list[StepFuture[None]] = field(default_factory=list)

    def has_waiters(self) -> bool:
        """Return whether a sender or a committing session is waiting for this batch."""
        return bool(self.commits) or any(send.done is not None for send in self.sends)


class GroupCommit:
    """The two batches of a store: `next` collects changes while `running` is being written."""

    def __init__(self) -> None:
        self.next = WriteBatch()
        self.running: WriteBatch | None = None
        self._retry_at = 0.0

    def begin(self, now: float, *, ignore_backoff: bool) -> WriteBatch | None:
        """Return the next batch to write, or None if there are no changes or a retry is not yet due.

        With `ignore_backoff`, a retry starts without waiting for RETRY_DELAY.
        """
        batch = self.next
        if not batch.changes:
            return None
        if now < self._retry_at and not ignore_backoff and not batch.has_waiters():
            return None
        self.next, self.running = WriteBatch(), batch
        return batch

    def seconds_until_due(self, now: float) -> float | None:
        """Return the seconds until `begin` will return a batch, or None if there are no changes."""
        return max(0.0, self._retry_at - now) if self.next.changes else None

    def join(self, future: StepFuture[None]) -> None:
        """Complete `future` once all changes submitted so far are written."""
        if self.next.changes:
            self.next.waiters.append(future)
        elif self.running is not None:
            self.running.waiters.append(future)
        else:
            future.set_result()

    def succeeded(self) -> None:
        """Record that the `running` batch was written successfully."""
        self.running = None
        self._retry_at = 0.0

    def failed(self, batch: WriteBatch, now: float) -> list[PendingSend | PendingTexts]:
        """Record that `batch` could not be written, and return the sends that fail as a result.

        The batch's commits fail too. Its settlements and transfers are retried with the next batch.
        """
        failed = [send for send in batch.sends if send.done is not None]
        dropped_inserts = {sequence for send in failed for sequence in send.sequences}
        retried = batch.changes
        for commit in batch.commits:
            dropped_inserts |= commit.inserted()
        dropped_deletes = {sequence for commit in batch.commits for sequence in commit.deleted()}
        retried.inserts = retried.inserts_without(dropped_inserts)
        retried.deletes = [sequence for sequence in retried.deletes if sequence not in dropped_deletes]
        self.next.changes = retried.followed_by(self.next.changes)
        self.next.sends[:0] = [send for send in batch.sends if send.done is None]
        self.running = None
        self._retry_at = now + RETRY_DELAY
        return failed
