"""Admits sent messages to a destination, subject to its pauses, overrides and quota.

Runs under the broker's lock. A send that waits for quota is not yet a message: only `blocked_senders` counts it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from jmsclient.clock import Clock
from jmsclient.destination import Destination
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
    """Where messages are sent: a queue, or a topic with its subscriptions."""

    @property
    def destination(self) -> Destination: ...
    @property
    def flags(self) -> Flags: ...
    @property
    def parent_flags(self) -> Sequence[Flags]: ...
    @property
    def production_paused(self) -> bool: ...
    @property
    def insertion_paused(self) -> bool: ...
    @property
    def quota(self) -> Quota | None: ...

    def queues_for(self, content: Content, origin: object) -> Sequence[DispatchQueue]: ...


class OngoingSend:
    """One send under way: `entered` messages are on their destination, `answer` is given when all are, and stored.

    `columns` are what is written to the store, None for a message that is not; None where nothing is."""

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
        """Why the send ended before all its messages were there and stored."""
        self.stored = len(contents)
        """How many of those that entered are stored, or need not be."""
        self.broker_session = broker_session
        self.route = route
        self.future = future
        self.admitted: StepFuture[None] | None = None
        """Where the send waits for room: given when it waits no more."""
        self._admission = admission
        self.contents = contents
        self._columns = columns
        self._pending_writes = 0
        self._cancelled = False

    def try_to_enter(self) -> bool:
        """Enter as many messages as there is room for, in order. True where the send need not wait any more."""
        if self._cancelled:  # struck while it was being handed over to the broker
            return True
        if self.route.insertion_paused:
            return False
        first = self.entered
        self.entered = self._admission.enter(self, self.contents, self._columns, first)
        if self.entered == len(self.contents):
            self._stop_waiting()
            return True
        return False

    def cancel(self) -> None:
        """Wait for room no longer (T3). What entered stays, and `answer` is given when it is stored."""
        self._cancelled = True
        quota = self.route.quota
        if quota is not None and self in quota.waiting:
            quota.waiting.remove(self)
            quota.freed()
        self._stop_waiting()

    def fail(self, error: JmsClientError) -> None:
        """The send ends with `error`: its session is gone, or the room that it waited for."""
        if self.error is None:
            self.error = error
        self.cancel()

    @property
    def is_paused(self) -> bool:
        """Whether the send waits for the end of a pause, and not for room."""
        return self.route.insertion_paused

    def begin_write(self) -> Callable[[JmsClientError | None], None]:
        """A part of the send goes to the store. Returns what is to be called when it is written, with the error where it is not."""
        first = self.entered
        self._pending_writes += 1
        return lambda error: self._end_write(first, error)

    def _end_write(self, first: int, error: JmsClientError | None) -> None:
        self._pending_writes -= 1
        if error is not None:
            self.stored = min(self.stored, first)
            self.fail(error)  # what waits for room is not sent: it would be there without what was to come before it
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
    """See the module."""

    def __init__(self, dispatcher: Dispatcher, store_writer: StoreWriter, clock: Clock) -> None:
        self._dispatcher = dispatcher
        self._store_writer = store_writer
        self._clock = clock
        self._waiting: dict[OngoingSend, None] = {}
        self.freed_quotas: dict[Quota, None] = {}
        """Quotas in which there may be room again for a send that waits."""

    # -- a send -----------------------------------------------------------------------------------------------------

    def begin(self, send: OngoingSend, *, may_wait: bool) -> None:
        """Begin a send. Raises DestinationPausedError; ResourceAllocationError for a message that can never fit, or where there is
        no room and it may not wait."""
        route = send.route
        if send.broker_session.closing:
            raise IllegalStateError("the session is closed; nothing was sent")
        if route.production_paused:
            reason = describe_send_pauses((route.flags, *route.parent_flags))
            raise DestinationPausedError(f"{route.destination.address}: {reason}; nothing was sent; try again after a resume")
        quota = route.quota
        if quota is not None:
            self._check_size(route, quota, send.contents)
        if (quota is not None and quota.must_wait()) or not send.try_to_enter():
            assert quota is not None
            if may_wait:
                send.admitted = send.future.another()
                quota.waiting.append(send)
                self._waiting[send] = None
            elif send.entered:
                send.cancel()
            else:
                raise ResourceAllocationError(
                    f"{route.destination.address}: the quota is full and the send may not wait; nothing was sent"
                )

    def _check_size(self, route: Route, quota: Quota, contents: Sequence[Content]) -> None:
        for content in contents:
            size = getattr(content, "size", 0)
            if not quota.can_ever_fit(size):
                raise MessageTooLargeError(
                    f"{route.destination.address}: a message of {size} bytes can never fit into a quota of "
                    f"{quota.messages_maximum} messages and {quota.bytes_maximum} bytes (-1: no maximum); nothing was sent"
                )

    def enter(self, send: OngoingSend, contents: Sequence[Content], columns: Sequence[Columns | None] | None, first: int) -> int:
        """T7 or T4 for `contents` from `first` on, as far as there is room; returns how many are there now."""
        quota = send.route.quota
        transaction = send.broker_session.transaction
        if quota is None and transaction is None and isinstance(send.route, DispatchQueue):
            self._enter_queue(send, send.route, contents, columns)
            return len(contents)
        parts: dict[DispatchQueue, tuple[list[QueueEntry], list[Columns | None]]] = {}
        copies = size = 0
        index = first
        for index in range(first, len(contents)):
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

    def _enter_queue(
        self,
        send: OngoingSend,
        dispatch_queue: DispatchQueue,
        contents: Sequence[Content],
        columns: Sequence[Columns | None] | None,
    ) -> None:
        """All of them into one queue that has room for any number: what nearly every stored message does."""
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

    # -- those that wait --------------------------------------------------------------------------------------------

    def on_quota_freed(self, quota: Quota) -> None:
        """There may be room: whoever waits is served at the end of this step."""
        self.freed_quotas[quota] = None

    def serve(self) -> None:
        """Admit sends that wait, where room was freed; at the end of each step."""
        while self.freed_quotas:
            quota, _ = self.freed_quotas.popitem()
            quota.serve()

    def count_blocked(self, route: Route) -> int:
        """How many sends wait at this destination."""
        quota = route.quota
        return 0 if quota is None else sum(isinstance(waiter, OngoingSend) and waiter.route is route for waiter in quota.waiting)

    def fail_session_sends(self, broker_session: BrokerSession, *, lost: bool = False) -> None:
        """A session closes, or its connection is lost: its sends that wait for room fail."""
        for send in [waiter for waiter in self._waiting if waiter.broker_session is broker_session]:
            error_type, reason = (ConnectionLostError, "connection was lost") if lost else (IllegalStateError, "session was closed")
            send.fail(error_type(f"the {reason} while the send waited for room; nothing more was sent"))

    def fail_waiters(self, route: Route, quota: Quota) -> None:
        """The destination turned to another quota: those that waited for room in this one fail (IF-31)."""
        for waiter in [waiter for waiter in quota.waiting if isinstance(waiter, OngoingSend) and waiter.route is route]:
            quota.waiting.remove(waiter)
            waiter.fail(
                ResourceAllocationError(f"{route.destination.address} was given another quota while the send waited; send again")
            )

    def remove_waiter(self, send: OngoingSend) -> None:
        """A send has entered its destination, or given up, and waits for room no more."""
        self._waiting.pop(send, None)
