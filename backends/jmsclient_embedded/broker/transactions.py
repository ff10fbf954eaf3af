"""Commits and rolls back transactions, including those abandoned with their session.

Runs under the broker's lock. Messages are enqueued in commit order, then in send order. A commit is written in one store
transaction, and is rolled back if that write fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from jmsclient.clock import Clock
from jmsclient.errors import TransactionRolledBackError
from jmsclient.transport.contract import RETRY, Outcome, Verb
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.broker.executor import StepFuture
from jmsclient_embedded.broker.group_commit import PendingCommit
from jmsclient_embedded.broker.settlement import Settler
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.transaction import SentPart, SessionTransaction


class Transactions:
    """Commits, rolls back and abandons the transactions of sessions."""

    def __init__(self, dispatcher: Dispatcher, settler: Settler, store_writer: StoreWriter, clock: Clock) -> None:
        self.on_queue_released: Callable[[DispatchQueue], None] = _ignore
        """The callback that is called after a commit, for each queue from which the transaction acknowledged messages."""
        self._dispatcher = dispatcher
        self._settler = settler
        self._store_writer = store_writer
        self._clock = clock

    def commit(self, transaction: SessionTransaction, future: StepFuture[None]) -> None:
        """Commit a transaction's sends and acknowledgements (transitions T5 and T12).

        `future` completes once the commit is stored, or fails with TransactionRolledBackError.
        """
        work = transaction.take()
        if work.rollback_reason is not None:
            self._undo(work, RETRY, use_redelivery_policy=False)
            future.fail(TransactionRolledBackError(f"the transaction was rolled back: {work.rollback_reason}"))
            return
        self._undo_sends([part for part in work.sent if part.dispatch_queue.deleted])
        work.sent = [part for part in work.sent if not part.dispatch_queue.deleted]
        for part in work.sent:
            part.dispatch_queue.queue.renumber(part.entries, self._dispatcher.next_sequence)
        commit_owners = {
            dispatch_queue: self._transfer_to_commit(dispatch_queue, entries.values())
            for dispatch_queue, entries in work.accepted.items()
        }
        self._store_writer.commit(
            PendingCommit(work.sent, work.accepted, future, lambda committed: self._finish_commit(work, commit_owners, committed))
        )

    def _transfer_to_commit(self, dispatch_queue: DispatchQueue, entries: Iterable[QueueEntry]) -> MessageOwner:
        """Move `entries` to a new `MessageOwner` for the commit, so that closing the session during the write
        cannot requeue them.
        """
        number = next(self._dispatcher.id_counter)
        commit_owner = MessageOwner(dispatch_queue.queue, number, f"commit-{number}", transacted=True)
        self._dispatcher.owners[number] = dispatch_queue.queue.owners[number] = commit_owner
        for entry in entries:
            assert entry.owner is not None
            del entry.owner.held[entry.sequence]
            entry.owner = commit_owner
            commit_owner.held[entry.sequence] = entry
        return commit_owner

    def _finish_commit(self, work: SessionTransaction, commit_owners: dict[DispatchQueue, MessageOwner], committed: bool) -> None:
        if committed:
            wall = self._clock.wall()
            for part in work.sent:
                self._store_writer.end_send(part.dispatch_queue, part.entries, wall)
            for dispatch_queue, entries in work.accepted.items():
                dispatch_queue.queue.accept(list(entries.values()))
        else:
            self._undo(work, RETRY, use_redelivery_policy=False)
        for dispatch_queue, commit_owner in commit_owners.items():
            del self._dispatcher.owners[commit_owner.number], dispatch_queue.queue.owners[commit_owner.number]
            self.on_queue_released(dispatch_queue)
        if committed:
            # Dispatch the new messages, and the messages that the accepts have unblocked in a unit of order (IF-34).
            for dispatch_queue in {part.dispatch_queue: None for part in work.sent} | dict.fromkeys(work.accepted):
                self._dispatcher.on_visible(dispatch_queue)

    def rollback(self, transaction: SessionTransaction, redelivery_delay: float) -> None:
        """Drop the sent messages and requeue the received messages (transitions T6 and T14).

        The queue's redelivery delay, if it has one, overrides the session's `redelivery_delay`.
        """
        self._undo(transaction.take(), Outcome(verb=Verb.RETRY, delay=redelivery_delay), use_redelivery_policy=True)

    def abandon(self, transaction: SessionTransaction) -> None:
        """Drop the sent messages of a closed or lost session (transition T6), and make a commit that is still queued fail.

        The caller requeues the received messages together with the session's other unsettled messages.
        """
        self._undo_sends(transaction.take().sent)
        transaction.rollback_reason = "its session was closed, or its connection lost"

    def _undo_sends(self, sent: Sequence[SentPart]) -> None:
        for part in sent:
            part.dispatch_queue.queue.fail_send(part.entries)

    def _undo(self, work: SessionTransaction, outcome: Outcome, *, use_redelivery_policy: bool) -> None:
        self._undo_sends(work.sent)
        parts = [(dispatch_queue, list(entries.values()), outcome) for dispatch_queue, entries in work.accepted.items()]
        self._settler.release_together(parts, use_redelivery_policy=use_redelivery_policy)


def _ignore(dispatch_queue: DispatchQueue) -> None:
    pass
