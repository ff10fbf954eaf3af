"""The state machine of one queue: tracks the state and delivery count of each message.

It does no I/O and takes the time as an argument; the caller serialises calls. See `ready.py` for delivery order, `schedule.py` for
delays, `uncommitted.py` for uncommitted sends, `units.py` for units of order and `statistics.py` for counters. Transitions T1 to
T17 are specified in docs/reference/in-flight.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter

from jmsclient.message import Content, PlainContent, Texts
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry, UnwrappedDelivery
from jmsclient_embedded.queues.quota import Quota
from jmsclient_embedded.queues.ready import ReadyMessages, count_non_persistent
from jmsclient_embedded.queues.schedule import DelaySchedule
from jmsclient_embedded.queues.selection import Selection
from jmsclient_embedded.queues.statistics import QueueStatistics, Thresholds
from jmsclient_embedded.queues.uncommitted import UncommittedMessages, create_text_entries
from jmsclient_embedded.queues.units import UnitsOfOrder
from jmsclient_embedded.settings import PRIORITIES, QueueSettings
from jmsclient_embedded.states import MessageState

_PRIORITIES = frozenset(range(PRIORITIES))
# Reading a global is ten times faster than reading an enum member.
_VISIBLE = MessageState.VISIBLE
_RECEIVE = MessageState.RECEIVE
_GONE = MessageState.GONE


_get_size = attrgetter("size")


class MessageQueue:
    """The state machine of one queue. Not thread-safe, so every call must hold the broker's lock."""

    def __init__(self, name: str, settings: QueueSettings) -> None:
        self.name = name
        self.stats = QueueStatistics()
        self.expiring = 0
        """The number of messages on the queue that have an expiration time. While it is 0, no scan is needed."""
        self.insertion_paused = False
        """Whether insertion is paused, so that no message becomes visible. Change it with `pause_insertion`."""
        self.quota: Quota | None = None
        self.on_crossing: Callable[[MessageQueue, str, bool], None] | None = None
        """The callback for a crossed threshold. Its arguments are the queue, "bytes" or "messages", and whether the value rose."""
        self.selections: tuple[Selection, ...] = ()
        """One `Selection` for each consumer that has a selector."""
        self.owners: dict[int, MessageOwner] = {}
        """The consumers, sessions and commits that hold or may hold messages of this queue, by `MessageOwner.number`."""
        self.units = UnitsOfOrder()
        self._ready = ReadyMessages()
        self._schedule = DelaySchedule()
        self._paused: dict[int, QueueEntry] = {}
        self._uncommitted = UncommittedMessages()
        self._thresholds: Thresholds | None = None
        self.settings = settings

    @property
    def settings(self) -> QueueSettings:
        """The settings of the queue."""
        return self._settings

    @settings.setter
    def settings(self, settings: QueueSettings) -> None:
        self._settings = settings
        self._thresholds = Thresholds(settings) if settings.thresholds else None
        self._check_thresholds()

    # -- adding messages -------------------------------------------------------------------------------------------------

    def add(self, entries: Iterable[QueueEntry], wall: float) -> None:
        """Add new messages, as visible or as delayed until their delivery time (transition T7). `wall` is the wall-clock time.

        This is the hot path for stored messages. It handles the common case inline and updates the counters once per batch.
        """
        unrestricted = not (self.insertion_paused or self.selections) and self._settings.unit_of_order is None
        size = count = visible_size = 0
        visible: list[QueueEntry] = []
        for entry in entries:
            count += 1
            size += entry.size
            content = entry.content
            if unrestricted and entry.expires_at is None and type(content) is PlainContent and content.delivery_time is None:
                entry.state = _VISIBLE
                visible.append(entry)
                visible_size += entry.size
            else:
                self._enter(entry, wall)
        self._ready.put_new(visible)
        self.stats.received += count
        self.stats.bytes_received += size
        self.stats.visible += len(visible)
        self.stats.bytes_current += visible_size
        self.stats.update_high_marks()
        self._check_thresholds()

    def put(self, contents: Sequence[Content], next_sequence: Callable[[], int]) -> int:
        """Add messages that need no store write as visible, and return how many were added (transition T7).

        This is the fast path of `add`. It stops at the first message that needs special handling, such as a delay or an expiry. The
        messages are queued without a `QueueEntry` (see `ReadyMessages`), which halves the memory use and the garbage collector's
        work.
        """
        if self.insertion_paused or self.selections or self._thresholds is not None or self._settings.unit_of_order is not None:
            return 0
        entered: list[PlainContent] = []
        size = 0
        for content in contents:
            if (
                type(content) is not PlainContent
                or content.expiration is not None
                or content.delivery_time is not None
                or content.sequence  # the content is already on another queue
                or content.priority not in _PRIORITIES
            ):
                break
            content.sequence = next_sequence()
            size += content.size
            entered.append(content)
        self._ready.put_last(entered)
        count = len(entered)
        self.stats.received += count
        self.stats.bytes_received += size
        self.stats.visible += count
        self.stats.bytes_current += size
        self.stats.update_high_marks()
        return count

    def begin_texts(self, texts: Texts, reserve: Callable[[int], int]) -> None:
        """Hold a batch of text messages, as one object, until it is stored (transition T4).

        After the first call, the queue assumes that every persistent message without a `QueueEntry` has a row in the store.
        """
        self._ready.has_stored_rows = True
        texts.first = reserve(len(texts))
        self._uncommitted.hold_texts(texts)
        self.stats.pending += len(texts)
        self.stats.bytes_pending += texts.size

    def end_texts(self, texts: Texts, wall: float) -> None:
        """Enqueue a batch of text messages that has been stored (transition T5)."""
        entries = self._release_texts(texts)
        if entries is not None:
            self.add(entries, wall)
        elif not self._enqueue_texts(texts):
            self.add(create_text_entries(texts), wall)

    def fail_texts(self, texts: Texts) -> None:
        """Drop a batch of text messages that could not be stored (transition T6)."""
        for entry in self._release_texts(texts) or ():
            entry.state = _GONE
        if self.quota is not None:
            self.quota.notify_capacity()

    def _release_texts(self, texts: Texts) -> list[QueueEntry] | None:
        self.stats.pending -= len(texts)
        self.stats.bytes_pending -= texts.size
        return self._uncommitted.release_texts(texts)

    def put_texts(self, texts: Texts, reserve: Callable[[int], int]) -> bool:
        """Add a batch of text messages that need no store write, as one object. Returns False if they must be added one by one."""
        if not texts or not texts.untouched or texts.priority not in _PRIORITIES or not self._is_unrestricted:
            return False
        texts.first = reserve(len(texts))
        return self._enqueue_texts(texts)

    @property
    def _is_unrestricted(self) -> bool:
        """Whether new messages can skip all checks, because no pause, selector, threshold or unit of order applies."""
        needs_checks = self.insertion_paused or self.selections or self._thresholds is not None
        return not needs_checks and self._settings.unit_of_order is None

    def _enqueue_texts(self, texts: Texts) -> bool:
        """Make a text batch visible as one object. Returns False if it needs per-message checks or a later message is queued."""
        if not self._is_unrestricted or not texts.untouched or not self._ready.put_texts(texts):
            return False
        count = len(texts)
        self.stats.received += count
        self.stats.bytes_received += texts.size
        self.stats.visible += count
        self.stats.bytes_current += texts.size
        self.stats.update_high_marks()
        return True

    def begin_send(self, entries: Iterable[QueueEntry], *, transacted: bool = False) -> None:
        """Hold messages invisibly until their transaction commits or they are stored (transition T4)."""
        count, size = self._uncommitted.hold(entries, transacted=transacted)
        self.stats.pending += count
        self.stats.bytes_pending += size

    def renumber(self, entries: Iterable[QueueEntry], next_sequence: Callable[[], int]) -> None:
        """Give the messages of a committing transaction new sequence numbers, so that they are queued in commit order."""
        self._uncommitted.renumber(entries, next_sequence)

    def end_send(self, entries: Sequence[QueueEntry], wall: float) -> None:
        """Enqueue messages that have been committed or stored (transition T5)."""
        self._release_uncommitted(entries)
        self.add(entries, wall)

    def fail_send(self, entries: Sequence[QueueEntry]) -> None:
        """Drop messages that were rolled back or could not be stored (transition T6). They never count as received."""
        self._release_uncommitted(entries)
        for entry in entries:
            entry.state = MessageState.GONE
        if self.quota is not None:
            self.quota.notify_capacity()

    def _release_uncommitted(self, entries: Sequence[QueueEntry]) -> None:
        self.stats.pending -= len(entries)
        self.stats.bytes_pending -= self._uncommitted.release(entries)

    def _enter(self, entry: QueueEntry, wall: float) -> None:
        content = entry.content
        if entry.expires_at is not None:
            self.expiring += 1
        if self._settings.unit_of_order is not None:
            unit = content.properties().get(self._settings.unit_of_order)
            entry.unit = None if unit is None else str(unit)
        delivery_time = content.delivery_time if type(content) is PlainContent else content.header("delivery_time")
        if delivery_time is not None and delivery_time > wall:
            self._hold_back(entry, MessageState.DELAYED)
            self._schedule.add_scheduled(entry, delivery_time)
        else:
            self._enqueue(entry)

    def _hold_back(self, entry: QueueEntry, state: MessageState) -> None:
        entry.state = state
        self.stats.pending += 1
        self.stats.bytes_pending += entry.size

    def _enqueue(self, entry: QueueEntry) -> None:
        """Make a message visible, unless insertion is paused or an earlier message in its unit of order is unfinished."""
        if self.insertion_paused:
            self._hold_back(entry, MessageState.PAUSED)
            self._paused[entry.sequence] = entry
            return
        self.stats.bytes_current += entry.size
        if entry.unit is not None and not self.units.admit(entry):
            entry.state = MessageState.ORDERED
            self.stats.ordered += 1
        else:
            self._make_visible(entry)
        self.stats.update_high_marks()

    def _make_visible(self, entry: QueueEntry) -> None:
        entry.state = _VISIBLE
        self._ready.put(entry)
        self.stats.visible += 1
        for selection in self.selections:
            selection.offer(entry)

    # -- delivering and removing messages --------------------------------------------------------------------------------

    def take(self, owner: MessageOwner, max_count: int, wall: float) -> tuple[list[QueueEntry], list[QueueEntry]]:
        """Assign up to `max_count` visible messages to `owner` (transition T10).

        Returns the assigned messages, and the expired messages that were found and removed on the way (IF-33). This is a hot path,
        so it updates the counters once per batch.
        """
        if owner.selection is None:
            taken, expired = self._ready.take(max_count, owner.number, wall)
        else:
            assigned, expired = owner.selection.take(max_count, wall)
            self._ready.remove((*assigned, *expired))
            taken = assigned
        assigned = []
        held = owner.held
        new = QueueEntry.__new__
        has_stored_rows = self._ready.has_stored_rows
        size = 0
        for message in taken:
            # `put` queued this message without a `QueueEntry`. Build one directly, because the constructor is three times slower.
            if type(message) is PlainContent:
                entry = new(QueueEntry)
                entry.sequence = message.sequence
                entry.content = message
                entry.priority = message.priority
                entry.persistent = message.persistent
                entry.size = message.size
                entry.count = 0
                entry.stored = has_stored_rows and message.persistent
                entry.marked = entry.transacted = False
                entry.expires_at = entry.delivery = entry.excluded_owners = entry.unit = None
            else:
                entry = message  # type: ignore[assignment]  # `message` is a QueueEntry, and `cast` is too slow here
            entry.state = _RECEIVE
            entry.owner = owner
            held[entry.sequence] = entry
            size += entry.size
            assigned.append(entry)
        self.stats.visible -= len(assigned)
        self.stats.pending += len(assigned)
        self.stats.bytes_current -= size
        self.stats.bytes_pending += size
        for selection in self.selections:
            selection.withdraw(assigned)
        if expired:
            self._count_no_longer_visible(expired)
            self._finish(expired, MessageState.EXPIRED)
            self.stats.expired += len(expired)
        if self._thresholds is not None:
            self._check_thresholds()
        return assigned, expired

    def take_unwrapped(self, owner: MessageOwner, max_count: int) -> list[PlainContent]:
        """Take up to `max_count` messages without creating a `QueueEntry` for each. The caller must record them as held by `owner`.

        Returns an empty list if the next message has an entry, or if selectors or thresholds need to track it.
        """
        if owner.selection is not None or self.selections or self._thresholds is not None:
            return []
        taken = self._ready.take_unwrapped(max_count)
        count = len(taken)
        size = sum(map(_get_size, taken))
        self.stats.visible -= count
        self.stats.pending += count
        self.stats.bytes_current -= size
        self.stats.bytes_pending += size
        return taken

    def begin_selection(self, selection: Selection) -> None:
        """Start tracking which visible messages match a new consumer's selector."""
        self.selections += (selection,)
        for entry in self._ready.in_any_order():
            selection.offer(entry)

    def end_selection(self, selection: Selection) -> None:
        """Stop tracking the selector of a consumer that has closed."""
        self.selections = tuple(other for other in self.selections if other is not selection)

    def accept(self, entries: Sequence[QueueEntry]) -> None:
        """Remove acknowledged messages (transition T12). This is a hot path, so it updates the counters once per batch."""
        size = 0
        for entry in entries:
            owner = entry.owner
            assert owner is not None
            del owner.held[entry.sequence]
            entry.owner = entry.delivery = None
            entry.state = _GONE
            size += entry.size
        self.stats.pending -= len(entries)
        self.stats.bytes_pending -= size
        self.stats.acknowledged += len(entries)
        if self.expiring or self.quota is not None or self.units:
            self._finish(entries, _GONE)
        else:
            self.stats.bytes_removed += size

    def accept_unwrapped(self, owner: MessageOwner, deliveries: Sequence[UnwrappedDelivery]) -> None:
        """Remove acknowledged messages that `owner` held without a `QueueEntry`."""
        held = owner.held
        size = 0
        for delivery in deliveries:
            del held[delivery.content.sequence]  # type: ignore[attr-defined]  # `content` is always a PlainContent
            size += delivery.size
        self.stats.pending -= len(deliveries)
        self.stats.bytes_pending -= size
        self.stats.acknowledged += len(deliveries)
        self.stats.bytes_removed += size
        if self.quota is not None:
            self.quota.notify_capacity()

    def requeue(
        self,
        entries: Sequence[QueueEntry],
        *,
        counted: bool,
        now: float,
        delay: float = 0.0,
        back_off: float = 0.0,
        use_redelivery_policy: bool = False,
        exclude_owner: bool = False,
        limit: int = -1,
    ) -> list[QueueEntry]:
        """Return held messages to their original positions in the queue (transition T13, or T14 if `counted`).

        Args:
            counted: Whether to raise each message's delivery count.
            now: The current monotonic time.
            delay: The seconds until the messages become visible again.
            back_off: The minimum delay in seconds.
            use_redelivery_policy: Whether the queue's redelivery settings and each message's count determine the delay (IF-14).
                This applies to a rollback or recover, but not to a close or crash.
            exclude_owner: Whether the current owner must not receive the messages again.
            limit: The redelivery limit, or -1 for no limit.

        Returns:
            The messages that exceeded `limit`. They have been removed from the queue (transition T15).
        """
        settings = self._settings
        exceeded: list[QueueEntry] = []
        for entry in entries:
            if exclude_owner and entry.owner is not None:
                entry.excluded_owners = (entry.excluded_owners or frozenset()) | {entry.owner.number}
            self._detach_owner(entry)
            if counted:
                entry.count += 1
                if 0 <= limit < entry.count:  # delivered once and redelivered `limit` times
                    exceeded.append(entry)
                    continue
            wait = max(back_off, settings.redelivery_delay_after(entry.count, delay) if use_redelivery_policy else delay)
            if wait > 0:
                self._hold_back(entry, MessageState.DELAYED)
                self._schedule.add_redelivery(entry, now + wait)
            else:
                self._enqueue(entry)
        if exceeded:
            self._finish(exceeded, MessageState.REDELIVERY_COUNT_EXCEEDED)
        self._check_thresholds()
        return exceeded

    def reject(self, entries: Sequence[QueueEntry], *, counted: bool) -> None:
        """Remove held messages so that the caller can dead-letter them (transition T15)."""
        for entry in entries:
            self._detach_owner(entry)
            entry.count += counted
        self._finish(entries, MessageState.REDELIVERY_COUNT_EXCEEDED)

    def expire_held(self, entries: Sequence[QueueEntry]) -> None:
        """Remove held messages that have expired (transition T16). The caller has checked their expiration times."""
        for entry in entries:
            self._detach_owner(entry)
        self._finish(entries, MessageState.EXPIRED)
        self.stats.expired += len(entries)

    def remove(self, entries: Sequence[QueueEntry]) -> None:
        """Remove messages that no consumer holds (transition T17). The caller counts them as moved or deleted."""
        self._remove_waiting(entries)
        self._finish(entries, MessageState.GONE)
        self._check_thresholds()

    def _detach_owner(self, entry: QueueEntry) -> None:
        owner = entry.owner
        assert owner is not None
        del owner.held[entry.sequence]
        entry.owner = None
        entry.delivery = None
        self.stats.pending -= 1
        self.stats.bytes_pending -= entry.size

    def _remove_waiting(self, entries: Sequence[QueueEntry]) -> None:
        """Remove messages in the states `visible`, `ordered`, `delayed` or `paused` from the container for their state."""
        by_state: dict[MessageState | None, list[QueueEntry]] = {}
        for entry in entries:
            by_state.setdefault(entry.state, []).append(entry)
        visible = by_state.pop(MessageState.VISIBLE, [])
        ordered = by_state.pop(MessageState.ORDERED, [])
        if visible:
            self._ready.remove(visible)
            self._count_no_longer_visible(visible)
        if ordered:
            self.units.remove(ordered)
            self.stats.ordered -= len(ordered)
            self.stats.bytes_current -= sum(entry.size for entry in ordered)
        delayed = by_state.pop(MessageState.DELAYED, [])
        paused = by_state.pop(MessageState.PAUSED, [])
        if delayed:
            self._schedule.remove(delayed)
        for entry in paused:
            del self._paused[entry.sequence]
        for entry in (*delayed, *paused):
            self.stats.pending -= 1
            self.stats.bytes_pending -= entry.size
        assert not by_state, f"{by_state} cannot be taken away"

    def _count_no_longer_visible(self, visible: Sequence[QueueEntry]) -> None:
        self.stats.visible -= len(visible)
        self.stats.bytes_current -= sum(entry.size for entry in visible)
        for selection in self.selections:
            selection.withdraw(visible)

    def _finish(self, entries: Sequence[QueueEntry], transient_state: MessageState) -> None:
        """Record that messages have left the queue, and make their successors in a unit of order visible."""
        size = 0
        for entry in entries:
            entry.state = transient_state
            size += entry.size
            if entry.expires_at is not None:
                self.expiring -= 1
            if entry.unit is not None:
                next_head = self.units.finished(entry)
                if next_head is not None:
                    self.stats.ordered -= 1
                    self._make_visible(next_head)
            entry.state = _GONE
        self.stats.bytes_removed += size
        if self.quota is not None:
            self.quota.notify_capacity()

    def reject_loaded(self, entries: Sequence[QueueEntry]) -> None:
        """Update the counters for stored messages that already exceed the redelivery limit at startup (transition T15)."""
        for entry in entries:
            self.stats.received += 1
            self.stats.bytes_received += entry.size
            self.expiring += entry.expires_at is not None
        self._finish(entries, MessageState.REDELIVERY_COUNT_EXCEEDED)

    # -- pauses and time -------------------------------------------------------------------------------------------

    def pause_insertion(self, paused: bool) -> None:
        """Pause or resume insertion. Resuming makes all withheld messages visible, in order (transition T9)."""
        self.insertion_paused = paused
        if not paused and self._paused:
            held_back = sorted(self._paused.values(), key=lambda entry: entry.sequence)
            self._paused.clear()
            for entry in held_back:
                self.stats.pending -= 1
                self.stats.bytes_pending -= entry.size
                self._enqueue(entry)
            self._check_thresholds()
        if self.quota is not None:
            self.quota.notify_capacity()

    @property
    def has_delayed(self) -> bool:
        """Whether any message is waiting for its delivery time or redelivery delay."""
        return bool(self._schedule)

    def next_due(self) -> tuple[float | None, float | None]:
        """Return the next due times of redeliveries (monotonic) and of scheduled messages (wall clock). Either may be None."""
        return self._schedule.next_due()

    def release_due(self, now: float, wall: float) -> int:
        """Enqueue the delayed messages that are due at `now` (monotonic) or `wall`, and return their number (transition T8)."""
        due = self._schedule.take_due(now, wall)
        for entry in due:
            self.stats.pending -= 1
            self.stats.bytes_pending -= entry.size
            self._enqueue(entry)
        if due:
            self._check_thresholds()
        return len(due)

    def expire(self, wall: float) -> list[QueueEntry]:
        """Remove and return the messages that have expired at `wall` and have no owner (transition T16). Scans the whole queue."""
        if not self.expiring:
            return []
        containers = (self._ready.in_any_order(), self.units, self._schedule, self._paused.values())
        expired = [
            entry for container in containers for entry in container if entry.expires_at is not None and entry.expires_at <= wall
        ]
        if expired:
            expired.sort(key=lambda entry: entry.sequence)  # keep their order in case they are redirected
            self._remove_waiting(expired)
            self._finish(expired, MessageState.EXPIRED)
            self.stats.expired += len(expired)
            self._check_thresholds()
        return expired

    def _check_thresholds(self) -> None:
        if self._thresholds is not None and self.on_crossing is not None:
            for measure, above in self._thresholds.crossed(self.stats.visible + self.stats.ordered, self.stats.bytes_current):
                self.on_crossing(self, measure, above)

    # -- inspection ------------------------------------------------------------------------------------------------------

    def browse(self) -> Iterator[QueueEntry]:
        """Iterate over the visible messages in delivery order."""
        return iter(self._ready)

    def snapshot(self) -> Iterator[QueueEntry]:
        """Return the visible messages for a browser. See `ReadyMessages.snapshot`."""
        return self._ready.snapshot()

    def count_non_persistent(self, wall: float) -> int:
        """Return the number of committed non-persistent messages that have no owner and have not expired at `wall`."""
        waiting = (*self.units, *self._schedule, *self._paused.values())
        return self._ready.count_non_persistent(wall) + count_non_persistent(waiting, wall)

    def unheld(self) -> Iterator[QueueEntry]:
        """Yield the messages without an owner.

        Visible messages come first, in delivery order. Ordered, delayed, paused and uncommitted messages follow.
        """
        yield from self._ready
        yield from self.units
        yield from self._schedule
        yield from self._paused.values()
        yield from self._uncommitted.entries()

    @property
    def is_held(self) -> bool:
        """Whether any consumer or session holds a message of this queue."""
        return any(owner.held for owner in self.owners.values())

    @property
    def uncommitted(self) -> int:
        """The number of messages in the state `send`, which are uncommitted or still being stored."""
        return len(self._uncommitted)

    def pending_by_kind(self) -> PendingByKind:
        """Count the in-flight messages by the reason that they are pending."""
        transacted = sum(len(owner.held) for owner in self.owners.values() if owner.transacted)
        held = sum(len(owner.held) for owner in self.owners.values())
        return PendingByKind(
            unborn=len(self._schedule.scheduled),
            uncommitted_sent=self.uncommitted,
            uncommitted_received=transacted,
            unacknowledged=held - transacted,
            redelivery_delay=len(self._schedule.delayed),
            paused=len(self._paused),
        )

    def statistics(self) -> DestinationStatistics:
        """Return the queue's current statistics. The caller adds the values for consumers, senders and pauses."""
        return self.stats.snapshot(self.pending_by_kind())
