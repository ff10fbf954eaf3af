"""Admits sent messages to a destination, subject to its pauses, overrides and quota.

Runs under the broker's lock. The messages of a send that waits for quota are not yet on the destination. The statistics count such
a send only in `blocked_senders`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from jmsclient.clock import Clock
from jmsclient.destination import Destination, display_name
from jmsclient.errors import (
    ConnectionLostError,
    DestinationPausedError,
    IllegalStateError,
    JmsClientError,
    MessageTooLargeError,
    ResourceAllocationError,
)
from jmsclient.message import Content
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.broker.executor import StepFuture
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.pauses import Flags, describe_send_pauses
from jmsclient_embedded.queues.consumer import BrokerSession
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry, new_entries
from jmsclient_embedded.queues.quota import Quota
from jmsclient_embedded.queues.transaction import SentPart
from jmsclient_embedded.store.rows import Columns, TextColumns


class Route(Protocol):
    """The target of a send: a queue, or a topic with its subscriptions."""

    @property
    def destination(self) -> Destination: ...
    @property
    def flags(self) -> Flags: ...
    @property
    def inherited_pauses(self) -> Sequence[Flags]: ...
    @property
    def production_paused(self) -> bool: ...
    @property
    def insertion_paused(self) -> bool: ...
    @property
    def quota(self) -> Quota | None: ...

    def queues_for(self, content: Content, origin: object) -> Sequence[DispatchQueue]: ...


class OngoingSend:
    """A send in progress.

    `entered` counts the messages that are on the destination so far. `future` completes when all messages are enqueued and stored,
    or when the send has stopped early. `columns` has the store row of each message, or None for a message that is not stored. If no
    message is stored, `columns` is None.
    """

    def __init__(
        self,
        admission: Admission,
        route: Route,
        contents: Sequence[Content],
        columns: Sequence[Columns | None] | None,
        broker_session: BrokerSession,
        future: StepFuture[None],
    ) -> None:
        self.entered = 0
        self.error: JmsClientError | None = None
        """The error that ended the send before all of its messages were enqueued and stored."""
        self.stored = len(contents)
        """The number of messages, counted from the start of the send, that come before the first failed store write."""
        self.broker_session = broker_session
        self.route = route
        self.future = future
        self.admitted: StepFuture[None] | None = None
        """A future that completes when the send stops waiting for quota. None if the send never had to wait."""
        self._admission = admission
        self.contents = contents
        self._columns = columns
        self._pending_writes = 0
        self._cancelled = False

    def try_enqueue(self) -> bool:
        """Enqueue as many messages as the quota allows, in order. Returns True if the send no longer needs to wait."""
        if self._cancelled:  # a signal handler interrupted the sender while it submitted the send
            return True
        if self.route.insertion_paused:
            return False
        start_index = self.entered
        self.entered = self._admission.enter(self, self.contents, self._columns, start_index)
        if self.entered == len(self.contents):
            self._stop_waiting()
            return True
        return False

    def cancel(self) -> None:
        """Stop waiting for quota (transition T3). Messages already enqueued stay, and `future` completes when they are stored."""
        self._cancelled = True
        quota = self.route.quota
        if quota is not None and self in quota.waiting:
            quota.waiting.remove(self)
            quota.notify_capacity()
        self._stop_waiting()

    def fail(self, error: JmsClientError) -> None:
        """End the send with `error`, for example because its session closed or its quota was replaced."""
        if self.error is None:
            self.error = error
        self.cancel()

    @property
    def is_paused(self) -> bool:
        """Whether the send is waiting for insertion to resume rather than for quota."""
        return self.route.insertion_paused

    def begin_write(self) -> Callable[[JmsClientError | None], None]:
        """Register a store write for part of this send. Returns the callback for its completion, which takes the error or None."""
        start_index = self.entered
        self._pending_writes += 1
        return lambda error: self._end_write(start_index, error)

    def _end_write(self, start_index: int, error: JmsClientError | None) -> None:
        self._pending_writes -= 1
        if error is not None:
            self.stored = min(self.stored, start_index)
            self.fail(error)  # drop the send's remaining messages too, so that they are not enqueued without their predecessors
        self._finish()

    def _stop_waiting(self) -> None:
        if self.admitted is not None:
            self._admission.remove_waiter(self)
            self.admitted.set_result()
        self._finish()

    def _finish(self) -> None:
        if not self._pending_writes and (self._cancelled or self.entered == len(self.contents)):
            self.future.set_result()


class Admission:
    """Enqueues sent messages, and tracks the sends that are blocked by a quota."""

    def __init__(self, dispatcher: Dispatcher, store_writer: StoreWriter, clock: Clock) -> None:
        self._dispatcher = dispatcher
        self._store_writer = store_writer
        self._clock = clock
        self._waiting: dict[OngoingSend, None] = {}
        self.freed_quotas: dict[Quota, None] = {}
        """The quotas that may have capacity for a blocked send again."""

    # -- sending ---------------------------------------------------------------------------------------------------------

    def begin(self, send: OngoingSend, *, may_wait: bool) -> None:
        """Start a send, and block it if the quota is full and `may_wait` is true.

        Raises:
            DestinationPausedError: Production or insertion is paused.
            ResourceAllocationError: A message can never fit, or the quota is full and the send may not wait.
        """
        route = send.route
        if send.broker_session.closing:
            raise IllegalStateError("the session is closed; nothing was sent")
        if route.production_paused:
            reason = describe_send_pauses((route.flags, *route.inherited_pauses))
            raise DestinationPausedError(f"{display_name(route.destination)}: {reason}; nothing was sent; try again after a resume")
        quota = route.quota
        if quota is not None:
            self.check_size(route, quota, send.contents)
        if (quota is not None and quota.must_wait()) or not send.try_enqueue():
            assert quota is not None
            if may_wait:
                send.admitted = send.future.new_sibling()
                quota.waiting.append(send)
                self._waiting[send] = None
            elif send.entered:
                send.cancel()
            else:
                raise ResourceAllocationError(
                    f"{display_name(route.destination)}: the quota is full and the send may not wait; nothing was sent"
                )

    def check_size(self, route: Route, quota: Quota, contents: Sequence[Content]) -> None:
        """Raise MessageTooLargeError if a message can never fit into the quota. Needs no lock."""
        for content in contents:
            size = getattr(content, "size", 0)
            if not quota.can_ever_fit(size):
                maximum = "0 messages" if quota.messages_maximum == 0 else f"{quota.bytes_maximum} bytes"
                raise MessageTooLargeError(
                    f"{display_name(route.destination)}: a message of {size} bytes can never fit into a quota of {maximum}; "
                    "nothing was sent"
                )

    def enter(
        self, send: OngoingSend, contents: Sequence[Content], columns: Sequence[Columns | None] | None, start_index: int
    ) -> int:
        """Enqueue `contents` from index `start_index` on, as far as the quota allows (transition T4 or T7).

        Returns the total number of the send's messages that are now enqueued.
        """
        quota = send.route.quota
        transaction = send.broker_session.transaction
        if quota is None and transaction is None and isinstance(send.route, DispatchQueue):
            self._enqueue_without_quota(send, send.route, contents, columns)
            return len(contents)
        parts: dict[DispatchQueue, tuple[list[QueueEntry], list[Columns | None]]] = {}
        copies = size = 0
        index = start_index
        for index in range(start_index, len(contents)):
            content = contents[index]
            dispatch_queues = send.route.queues_for(content, send.broker_session.origin)
            message_size = getattr(content, "size", 0)
            if (
                quota is not None
                and dispatch_queues
                and not quota.has_capacity(copies + len(dispatch_queues), size + message_size * len(dispatch_queues))
            ):
                break
            copies += len(dispatch_queues)
            size += message_size * len(dispatch_queues)
            row = None if columns is None else columns[index]
            for dispatch_queue in dispatch_queues:
                entries, rows = parts.setdefault(dispatch_queue, ([], []))
                stored = row is not None and dispatch_queue.stored
                entries.append(QueueEntry(self._dispatcher.next_sequence(), content, stored=stored))
                rows.append(row if stored else None)
        else:
            index = len(contents)
        for dispatch_queue, (entries, rows) in parts.items():
            self._put(send, dispatch_queue, entries, rows)
        if transaction is not None:
            transaction.sent += [SentPart(dispatch_queue, *part) for dispatch_queue, part in parts.items()]
        return index

    def _enqueue_without_quota(
        self,
        send: OngoingSend,
        dispatch_queue: DispatchQueue,
        contents: Sequence[Content],
        columns: Sequence[Columns | None] | None,
    ) -> None:
        """Enqueue all messages on one queue that has no quota. This is the fast path for stored messages."""
        if dispatch_queue.stored and isinstance(columns, TextColumns) and columns.texts.untouched:
            self._store_writer.send_texts(dispatch_queue, columns, self._dispatcher.reserve, send.begin_write())
            return
        rows = columns if columns is not None and dispatch_queue.stored else [None] * len(contents)
        entries = new_entries(contents, [row is not None for row in rows], self._dispatcher.sequence.__next__)
        self._put(send, dispatch_queue, entries, rows)

    def _put(
        self, send: OngoingSend, dispatch_queue: DispatchQueue, entries: list[QueueEntry], rows: Sequence[Columns | None]
    ) -> None:
        if send.broker_session.transaction is not None:
            dispatch_queue.queue.begin_send(entries, transacted=True)
        elif any(row is not None for row in rows):
            self._store_writer.send(dispatch_queue, entries, rows, send.begin_write())
        else:
            dispatch_queue.queue.add(entries, self._clock.wall())
            self._dispatcher.on_visible(dispatch_queue)

    # -- blocked sends ---------------------------------------------------------------------------------------------------

    def on_quota_freed(self, quota: Quota) -> None:
        """Schedule the blocked sends of `quota` to be retried before the broker's lock is released."""
        self.freed_quotas[quota] = None

    def serve(self) -> None:
        """Retry the blocked sends of each quota that has gained capacity. Called at the end of each broker step."""
        while self.freed_quotas:
            quota, _ = self.freed_quotas.popitem()
            quota.serve()

    def count_blocked(self, route: Route) -> int:
        """Return the number of sends to this destination that are waiting for quota."""
        quota = route.quota
        return 0 if quota is None else sum(isinstance(waiter, OngoingSend) and waiter.route is route for waiter in quota.waiting)

    def fail_session_sends(self, broker_session: BrokerSession, *, lost: bool = False) -> None:
        """Fail the blocked sends of a session that is closing or has lost its connection."""
        for send in [waiter for waiter in self._waiting if waiter.broker_session is broker_session]:
            error_type, reason = (ConnectionLostError, "connection was lost") if lost else (IllegalStateError, "session was closed")
            send.fail(error_type(f"the {reason} while the send waited for room; nothing more was sent"))

    def fail_waiters(self, route: Route, quota: Quota) -> None:
        """Fail the sends to `route` that wait for `quota`, because the destination now has another quota (IF-31)."""
        for waiter in [waiter for waiter in quota.waiting if isinstance(waiter, OngoingSend) and waiter.route is route]:
            quota.waiting.remove(waiter)
            waiter.fail(
                ResourceAllocationError(
                    f"{display_name(route.destination)} was given another quota while the send waited; send again"
                )
            )

    def remove_waiter(self, send: OngoingSend) -> None:
        """Stop tracking a blocked send that has been admitted or cancelled."""
        self._waiting.pop(send, None)
