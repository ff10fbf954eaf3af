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
from jmsclient_embedded.broker.executor import StepAnswer
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.pauses import Flags, refusal
from jmsclient_embedded.queues.consumer import Group
from jmsclient_embedded.queues.dispatch_queue import QueueLine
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
    def above(self) -> Sequence[Flags]: ...
    @property
    def production_paused(self) -> bool: ...
    @property
    def insertion_paused(self) -> bool: ...
    @property
    def quota(self) -> Quota | None: ...

    def lines_for(self, content: Content, origin: object) -> Sequence[QueueLine]: ...


class OngoingSend:
    """One send under way: `entered` messages are on their destination, `answer` is given when all are, and stored.

    `columns` are what is written to the store, None for a message that is not; None where nothing is."""

    def __init__(
        self,
        admission: Admission,
        route: Route,
        contents: Sequence[Content],
        columns: Sequence[Columns | None] | None,
        group: Group,
        answer: StepAnswer[None],
    ) -> None:
        self.entered = 0
        self.error: JmsClientError | None = None
        """Why the send ended before all its messages were there and stored."""
        self.stored = len(contents)
        """How many of those that entered are stored, or need not be."""
        self.group = group
        self.route = route
        self.answer = answer
        self.room: StepAnswer[None] | None = None
        """Where the send waits for room: given when it waits no more."""
        self._admission = admission
        self.contents = contents
        self._columns = columns
        self._writes = 0
        self._given_up = False

    def try_to_enter(self) -> bool:
        """Enter as many messages as there is room for, in order. True where the send need not wait any more."""
        if self._given_up:  # struck while it was being handed over to the broker
            return True
        if self.route.insertion_paused:
            return False
        first = self.entered
        self.entered = self._admission.enter(self, self.contents, self._columns, first)
        if self.entered == len(self.contents):
            self._stop_waiting()
            return True
        return False

    def give_up(self) -> None:
        """Wait for room no longer (T3). What entered stays, and `answer` is given when it is stored."""
        self._given_up = True
        quota = self.route.quota
        if quota is not None and self in quota.waiting:
            quota.waiting.remove(self)
            quota.freed()
        self._stop_waiting()

    def fail(self, error: JmsClientError) -> None:
        """The send ends with `error`: its session is gone, or the room that it waited for."""
        if self.error is None:
            self.error = error
        self.give_up()

    @property
    def held_back(self) -> bool:
        """Whether the send waits for the end of a pause, and not for room."""
        return self.route.insertion_paused

    def begin_write(self) -> Callable[[JmsClientError | None], None]:
        """A part of the send goes to the store. Returns what is to be called when it is written, with the error where it is not."""
        first = self.entered
        self._writes += 1
        return lambda error: self._end_write(first, error)

    def _end_write(self, first: int, error: JmsClientError | None) -> None:
        self._writes -= 1
        if error is not None:
            self.stored = min(self.stored, first)
            self.fail(error)  # what waits for room is not sent: it would be there without what was to come before it
        self._finish()

    def _stop_waiting(self) -> None:
        if self.room is not None:
            self._admission.waits_no_more(self)
            self.room.set_result()
        self._finish()

    def _finish(self) -> None:
        if not self._writes and (self._given_up or self.entered == len(self.contents)):
            self.answer.set_result()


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

    def begin(self, sending: OngoingSend, *, may_wait: bool) -> None:
        """Begin a send. Raises DestinationPausedError; ResourceAllocationError for a message that can never fit, or where there is
        no room and it may not wait."""
        route = sending.route
        if sending.group.closing:
            raise IllegalStateError("the session is closed; nothing was sent")
        if route.production_paused:
            raise DestinationPausedError(
                f"{route.destination.address}: {refusal((route.flags, *route.above))}; nothing was sent; try again after a resume"
            )
        quota = route.quota
        if quota is not None:
            self._check_size(route, quota, sending.contents)
        if (quota is not None and quota.must_wait()) or not sending.try_to_enter():
            assert quota is not None
            if may_wait:
                sending.room = sending.answer.another()
                quota.waiting.append(sending)
                self._waiting[sending] = None
            elif sending.entered:
                sending.give_up()
            else:
                raise ResourceAllocationError(
                    f"{route.destination.address}: the quota is full and the send may not wait; nothing was sent"
                )

    def _check_size(self, route: Route, quota: Quota, contents: Sequence[Content]) -> None:
        for content in contents:
            size = getattr(content, "size", 0)
            if not quota.fits_ever(size):
                raise MessageTooLargeError(
                    f"{route.destination.address}: a message of {size} bytes can never fit into a quota of "
                    f"{quota.messages_maximum} messages and {quota.bytes_maximum} bytes (-1: no maximum); nothing was sent"
                )

    def enter(self, sending: OngoingSend, contents: Sequence[Content], columns: Sequence[Columns | None] | None, first: int) -> int:
        """T7 or T4 for `contents` from `first` on, as far as there is room; returns how many are there now."""
        quota = sending.route.quota
        transaction = sending.group.transaction
        if quota is None and transaction is None and isinstance(sending.route, QueueLine):
            self._enter_queue(sending, sending.route, contents, columns)
            return len(contents)
        parts: dict[QueueLine, tuple[list[QueueEntry], list[Columns | None]]] = {}
        copies = size = 0
        index = first
        for index in range(first, len(contents)):
            content = contents[index]
            lines = sending.route.lines_for(content, sending.group.origin)
            one = getattr(content, "size", 0)
            if quota is not None and lines and not quota.room_for(copies + len(lines), size + one * len(lines)):
                break
            copies += len(lines)
            size += one * len(lines)
            one_row = None if columns is None else columns[index]
            for line in lines:
                entries, written = parts.setdefault(line, ([], []))
                stored = one_row is not None and line.stored
                entries.append(QueueEntry(self._dispatcher.next_sequence(), content, stored=stored))
                written.append(one_row if stored else None)
        else:
            index = len(contents)
        for line, (entries, written) in parts.items():
            self._put(sending, line, entries, written)
        if transaction is not None:
            transaction.sent += [SentPart(line, *part) for line, part in parts.items()]
        return index

    def _enter_queue(
        self, sending: OngoingSend, line: QueueLine, contents: Sequence[Content], columns: Sequence[Columns | None] | None
    ) -> None:
        """All of them into one queue that has room for any number: what nearly every stored message does."""
        if line.stored and isinstance(columns, TextColumns) and columns.texts.untouched:
            self._store_writer.send_texts(line, columns, self._dispatcher.reserve, sending.begin_write())
            return
        written = columns if columns is not None and line.stored else [None] * len(contents)
        entries = new_entries(contents, [one is not None for one in written], self._dispatcher.sequence.__next__)
        self._put(sending, line, entries, written)

    def _put(self, sending: OngoingSend, line: QueueLine, entries: list[QueueEntry], written: Sequence[Columns | None]) -> None:
        if sending.group.transaction is not None:
            line.queue.begin_send(entries, transacted=True)
        elif any(one is not None for one in written):
            self._store_writer.send(line, entries, written, sending.begin_write())
        else:
            line.queue.add(entries, self._clock.wall())
            self._dispatcher.shown(line)

    # -- those that wait --------------------------------------------------------------------------------------------

    def freed(self, quota: Quota) -> None:
        """There may be room: whoever waits is served at the end of this step."""
        self.freed_quotas[quota] = None

    def serve(self) -> None:
        """Admit sends that wait, where room was freed; at the end of each step."""
        while self.freed_quotas:
            quota, _ = self.freed_quotas.popitem()
            quota.serve()

    def blocked(self, route: Route) -> int:
        """How many sends wait at this destination."""
        quota = route.quota
        return 0 if quota is None else sum(isinstance(one, OngoingSend) and one.route is route for one in quota.waiting)

    def forget(self, group: Group, *, lost: bool = False) -> None:
        """A session closes, or its connection is lost: its sends that wait for room fail."""
        for sending in [one for one in self._waiting if one.group is group]:
            kind, what = (ConnectionLostError, "connection was lost") if lost else (IllegalStateError, "session was closed")
            sending.fail(kind(f"the {what} while the send waited for room; nothing more was sent"))

    def fail_waiters(self, route: Route, quota: Quota) -> None:
        """The destination turned to another quota: those that waited for room in this one fail (IF-31)."""
        for one in [one for one in quota.waiting if isinstance(one, OngoingSend) and one.route is route]:
            quota.waiting.remove(one)
            one.fail(
                ResourceAllocationError(f"{route.destination.address} was given another quota while the send waited; send again")
            )

    def waits_no_more(self, sending: OngoingSend) -> None:
        """A send has entered its destination, or given up, and waits for room no more."""
        self._waiting.pop(sending, None)
