"""Collects store changes under the broker's lock and writes them outside it. Does nothing if the broker has no store.

A separate thread does the writing, so a slow disk delays only the callers that wait for the disk. The changes that arrive during
one transaction form the next transaction.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence

from jmsclient.clock import Clock
from jmsclient.errors import JmsClientError, StoreError, TransactionRolledBackError
from jmsclient.events import emit
from jmsclient.system.wakeup import new_wakeup
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.broker.executor import BrokerExecutor, StepFuture
from jmsclient_embedded.broker.group_commit import GroupCommit, PendingCommit, PendingSend, PendingTexts, WriteBatch
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.store.changes import Changes, Definition, Row
from jmsclient_embedded.store.database import Store
from jmsclient_embedded.store.rows import Columns, TextColumns, envelope

_CLOSED_MESSAGE = "the store is closed, and later writes were not stored; connect again"


class StoreWriter:
    """Batches changes and writes each batch in one store transaction.

    `on_visible` is called under the broker's lock for each queue whose messages became visible.
    """

    def __init__(
        self, store: Store | None, clock: Clock, deferred: DeferredActions, on_visible: Callable[[DispatchQueue], None]
    ) -> None:
        self.store = store
        self._clock = clock
        self._deferred = deferred
        self._on_visible = on_visible
        self._commits = GroupCommit()
        self._failing = False
        self._wakeup = new_wakeup(clock)
        self._ending = False
        self.closed = False
        """Whether the store is closed, so that nothing more can be written."""
        self._dropped_changes = False
        self._thread: threading.Thread | None = None

    def start(self, executor: BrokerExecutor, name: str) -> None:
        """Start the store's thread, if there is a store."""
        if self.store is not None:
            store = self.store
            self._thread = threading.Thread(
                target=lambda: self._run(store, executor), name=f"jmsclient-embedded-{name}-store", daemon=True
            )
            self._thread.start()

    def wake(self) -> None:
        """Wake the store's thread to write the pending changes."""
        self._wakeup.wake()

    def end(self) -> None:
        """Write the pending changes, close the store and join the store's thread. Do not call this under the broker's lock."""
        self._ending = True
        self._wakeup.wake()
        if self._thread is not None:
            self._thread.join()

    # -- under the broker's lock -----------------------------------------------------------------------------------------

    def send(
        self,
        dispatch_queue: DispatchQueue,
        entries: list[QueueEntry],
        columns: Sequence[Columns | None],
        done: Callable[[JmsClientError | None], None] | None,
    ) -> None:
        """Queue messages for storing. They become visible once the write succeeds (transition T4).

        `columns` has the row of each message, or None for a message that is not stored.
        """
        dispatch_queue.queue.begin_send(entries)
        batch = self._commits.next
        _insert(batch.changes, dispatch_queue, entries, columns)
        batch.sends.append(PendingSend(dispatch_queue, entries, done))
        self._deferred.wake_writer = True

    def send_texts(
        self,
        dispatch_queue: DispatchQueue,
        rows: TextColumns,
        reserve: Callable[[int], int],
        done: Callable[[JmsClientError | None], None] | None,
    ) -> None:
        """Queue a batch of persistent text messages for storing, without creating an entry for each message."""
        dispatch_queue.queue.begin_texts(rows.texts, reserve)
        batch = self._commits.next
        key = (dispatch_queue.queue.name, 0, *rows.head)
        batch.changes.inserts.setdefault(key, []).extend(rows.numbered(rows.texts.first))
        batch.sends.append(PendingTexts(dispatch_queue, rows.texts, done))
        self._deferred.wake_writer = True

    def commit(self, commit: PendingCommit) -> None:
        """Queue a commit for writing, or complete it immediately if it changes no rows."""
        deletes = commit.deleted() if self.store is not None else set()
        if self.store is None or not (deletes or commit.inserted()):
            commit.end(True)
            commit.future.set_result()
            return
        batch = self._commits.next
        for part in commit.sent:
            _insert(batch.changes, part.dispatch_queue, part.entries, part.columns)
        batch.changes.deletes += deletes
        batch.commits.append(commit)
        self._deferred.wake_writer = True

    def transfer(self, dispatch_queue: DispatchQueue, entry: QueueEntry) -> None:
        """Store a message on another queue, in the same transaction that deletes it from its old queue.

        The message is encoded under the lock, so that the insert and the delete cannot end up in different transactions. Transfers
        are rare enough for that to be acceptable.
        """
        self.send(dispatch_queue, [entry], [envelope(entry.content)], None)

    def end_send(self, dispatch_queue: DispatchQueue, entries: Sequence[QueueEntry], wall: float) -> None:
        """Enqueue stored messages (transition T5), or delete them if their destination was deleted in the meantime."""
        if dispatch_queue.deleted:
            dispatch_queue.queue.fail_send(entries)
            self.delete(entries)
        else:
            dispatch_queue.queue.end_send(entries, wall)

    def _complete_send(self, send: PendingSend | PendingTexts, wall: float) -> None:
        if isinstance(send, PendingSend):
            self.end_send(send.dispatch_queue, send.entries, wall)
        elif send.dispatch_queue.deleted:
            send.fail()
            self._commits.next.changes.deletes += send.sequences
            self._deferred.wake_writer = True
        else:
            send.end(wall)

    def delete(self, entries: Sequence[QueueEntry]) -> None:
        """Delete the rows of messages that have left their queue."""
        if self.store is not None and (rows := [entry.sequence for entry in entries if entry.stored]):
            self._commits.next.changes.deletes += rows
            self._deferred.wake_writer = True

    def update_counts(self, entries: Sequence[QueueEntry]) -> None:
        """Write the current delivery counts of these messages."""
        if self.store is not None and (rows := {entry.sequence: entry.count for entry in entries if entry.stored}):
            self._commits.next.changes.counts.update(rows)
            self._deferred.wake_writer = True

    def unmark(self, entries: Sequence[QueueEntry]) -> None:
        """Reset the delivery journal's count for messages that it recorded as delivered, but that the application never saw."""
        marked = [(entry.sequence, entry.count) for entry in entries if entry.marked]
        if marked and self.store is not None:
            self.store.journal.mark(marked)

    def define(self, name: str, definition: Definition | None) -> None:
        """Store the definition of a destination, quota or subscription, or delete it if `definition` is None."""
        if self.store is not None:
            self._commits.next.changes.definitions[name] = definition
            self._deferred.wake_writer = True

    def join(self, future: StepFuture[None]) -> None:
        """Complete `future` once all changes submitted so far are stored."""
        if self._dropped_changes:
            future.fail(StoreError(_CLOSED_MESSAGE))
        else:
            self._commits.join(future)

    # -- on the store's thread -------------------------------------------------------------------------------------------

    def _run(self, store: Store, executor: BrokerExecutor) -> None:
        try:
            while True:
                ending = self._ending
                wait = self._write(store, executor, ignore_backoff=ending)
                if ending:
                    break
                self._wakeup.wait(wait)
        finally:
            executor.perform(self._close)
            store.close()

    def _close(self) -> None:
        self.closed = True
        self._deferred.wake_writer = True  # makes the broker fail any remaining writes at the end of this step

    def fail_pending(self) -> None:
        """Fail the writes that arrived after the store closed, so that their callers do not wait forever.

        Messages whose settlements are dropped here are redelivered when the store is next opened.
        """
        self._deferred.wake_writer = False
        batch, self._commits.next = self._commits.next, WriteBatch()
        self._dropped_changes |= bool(batch.changes)
        error = StoreError(_CLOSED_MESSAGE)
        for send in batch.sends:
            send.fail()
        self._fail_waiters(batch, batch.sends, error)

    def _write(self, store: Store, executor: BrokerExecutor, *, ignore_backoff: bool) -> float | None:
        """Write all batches that are due. Returns the seconds until the next retry, or None to wait for a wakeup."""
        batch, retry_delay = executor.perform(lambda: self._begin(ignore_backoff=ignore_backoff))
        while batch is not None:
            batch, retry_delay = self._commit(store, executor, batch)
        return retry_delay

    def _begin(self, *, ignore_backoff: bool) -> tuple[WriteBatch | None, float | None]:
        now = self._clock.monotonic()
        batch = self._commits.begin(now, ignore_backoff=ignore_backoff)
        return batch, None if batch is not None else self._commits.seconds_until_due(now)

    def _commit(self, store: Store, executor: BrokerExecutor, batch: WriteBatch) -> tuple[WriteBatch | None, float | None]:
        """Write one batch in one store transaction, and notify the callers that wait for it.

        After the write, this thread takes the broker's lock only once: to enqueue the messages, complete the futures and take the
        next batch. The woken callers therefore do not compete with it for the lock. Consecutive failures emit only one event.

        Returns:
            The next batch or None, and the seconds until a retry is due or None.
        """
        failure: StoreError | None = None
        try:
            store.write(batch.changes)
        except StoreError as error:
            failure = error
        else:
            self._rotate(store)

        def finish() -> tuple[WriteBatch | None, float | None]:
            if failure is None:
                self._on_write_succeeded(batch)
            else:
                self._on_write_failed(batch, failure)
            return self._begin(ignore_backoff=False)

        return executor.perform(finish)

    def _rotate(self, store: Store) -> None:
        try:
            store.journal.rotate()
        except StoreError as error:  # the old journal stays in use
            emit("embedded", "store_failed", str(error), level=logging.ERROR)

    def _on_write_succeeded(self, batch: WriteBatch) -> None:
        self._failing = False
        self._commits.succeeded()
        wall = self._clock.wall()
        for send in batch.sends:
            self._complete_send(send, wall)
        for dispatch_queue in {send.dispatch_queue: None for send in batch.sends}:
            self._on_visible(dispatch_queue)
        for send in batch.sends:
            if send.done is not None:
                send.done(None)
        for commit in batch.commits:
            commit.end(True)
            commit.future.set_result()
        for waiter in batch.waiters:
            waiter.set_result()

    def _on_write_failed(self, batch: WriteBatch, error: StoreError) -> None:
        failed = self._commits.failed(batch, self._clock.monotonic())
        for send in failed:
            send.fail()
        self._fail_waiters(batch, failed, error)
        if not self._failing:
            self._failing = True
            self._deferred.add_event("store_failed", str(error), level=logging.ERROR)

    def _fail_waiters(self, batch: WriteBatch, sends: Sequence[PendingSend | PendingTexts], error: StoreError) -> None:
        for send in sends:
            if send.done is not None:
                send.done(error)
        for commit in batch.commits:
            commit.end(False)
            commit.future.fail(TransactionRolledBackError(f"the transaction could not be stored and was rolled back: {error}"))
        for waiter in batch.waiters:
            waiter.fail(error)


def _insert(
    changes: Changes, dispatch_queue: DispatchQueue, entries: Sequence[QueueEntry], columns: Sequence[Columns | None]
) -> None:
    """Add the rows of the stored `entries` to `changes`, grouped by the column values that they share."""
    name = dispatch_queue.queue.name
    inserts = changes.inserts
    rows: list[Row] = []
    last_head, count = None, 0
    for entry, row in zip(entries, columns, strict=True):
        if row is not None:
            content, id_, timestamp, head = row
            if head is not last_head or entry.count != count:
                last_head, count = head, entry.count
                rows = inserts.setdefault((name, count, *head), [])
            rows.append((entry.sequence, content, id_, timestamp))
