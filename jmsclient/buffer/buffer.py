"""The read-ahead and prefetch buffer: the order of its messages, the window in messages and bytes, refills and counters.

A *kept* message is unacknowledged, so the broker redelivers it after a crash. A *taken* message was acknowledged on arrival, so a
crash loses it. Either kind is *checked out* from when it leaves the buffer for a handler until it is settled.

The buffer has no lock or clock. `Intake` guards it and passes in the current time. For speed, the receiving thread pops `queue`
from the left without the lock. All other code must remove from the right (`remove`), so that a thread that has read `queue[0]`
either pops that message or finds the queue empty. Iterate over `queue.copy()`, which is atomic even without the GIL, unlike
`tuple(queue)`.

Rules RA-5, RA-6, RA-9 to RA-11, RA-16, RA-26, IF-16, IF-17.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import filterfalse
from operator import attrgetter
from typing import Literal

from jmsclient.transport.contract import Arrival

ASSUMED_MESSAGE_SIZE = 65536
"""The message size in bytes that is assumed until a message arrives. It limits the size of the first request."""
EXPIRED = float("-inf")
"""The `expires_at` of a message that its trigger has to dead-letter as expired."""
_size = attrgetter("size")
_persistent = attrgetter("persistent")


@dataclass(frozen=True, kw_only=True, slots=True)
class BufferCounters:
    """A snapshot of a consumer's buffer counters.

    When the consumer is idle, `fetched` is the sum of `delivered`, `buffered`, `held`, `released`, `purged`, `expired`
    and `discarded`.
    """

    fetched: int
    delivered: int
    buffered: int
    buffered_taken: int
    """The number of buffered messages that are already acknowledged, and that a crash would therefore lose. It omits
    the taken messages that wait in a `micro_batch`."""
    buffered_bytes: int
    """The total size of the buffered messages in bytes."""
    held: int
    released: int
    purged: int
    expired: int
    discarded: int
    requests_sent: int
    """The number of requests to the broker for more messages."""
    taken: int
    """The number of messages that were settled on arrival."""
    granted: int
    """The number of messages requested from the broker that have not arrived yet."""


GAUGE_NAMES = ("buffered", "buffered_taken", "buffered_bytes", "held", "granted")
"""The counters that report a current level. All other counters only increase."""


class Buffer:
    """The message buffer of one consumer or trigger (RA-8).

    Args:
        window: The limit on requested and buffered messages.
        window_bytes: The same limit in bytes.
        refill: The percentage of the window at or below which more messages are requested. "empty" means 0.
        counts_unsettled: Whether messages that `check_out` has returned count against the window until they are settled.
    """

    __slots__ = (
        "_batch_times",
        "_counts_unsettled",
        "_recent_size",
        "_refill_percent",
        "_refill_threshold_bytes",
        "checked_out",
        "delivered",
        "discarded",
        "exempt",
        "expired",
        "fetched",
        "granted",
        "max_prefetched",
        "may_overflow",
        "purged",
        "queue",
        "refill_mark",
        "refill_threshold",
        "released",
        "requests_sent",
        "taken",
        "window",
        "window_bytes",
    )

    def __init__(self, *, window: int, window_bytes: int, refill: int | Literal["empty"], counts_unsettled: bool) -> None:
        refill_percent = 0 if refill == "empty" else refill
        self.queue: deque[Arrival] = deque()
        self.granted = 0
        """The number of requested messages that have not arrived yet."""
        self.checked_out: dict[int, Arrival] = {}
        """The messages that `check_out` has returned and that are not settled yet, keyed by `id()`."""
        self.exempt = 0
        """The number of messages in `checked_out` that do not count against the window."""
        self.may_overflow = False
        """Whether the buffered and requested messages could exceed the byte window.

        The estimate uses the size of the largest message in the last batch.
        """
        self.refill_mark = -1
        """The queue length above which `plan_request` would request nothing. Callers skip that method while the queue is longer."""
        self.fetched = self.delivered = self.released = self.discarded = self.expired = self.purged = 0
        self.requests_sent = self.taken = 0
        # One pair per batch: the value of `fetched` after the batch was added, and the batch's arrival time.
        self._batch_times: deque[tuple[int, float]] = deque()
        self._refill_percent = refill_percent
        self.window_bytes = window_bytes
        self._refill_threshold_bytes = window_bytes * refill_percent // 100
        self._recent_size = 0
        self._counts_unsettled = counts_unsettled
        self.set_window(window)

    def set_window(self, window: int) -> None:
        """Set the window in messages. Call this before the first request."""
        self.max_prefetched = window
        """The limit on buffered and requested messages. A trigger may set it lower than the window."""
        self.resize(window)

    def resize(self, window: int) -> None:
        """Change the window for later requests. Messages that are already requested still arrive."""
        self.window = window
        self.refill_threshold = min(window - 1, window * self._refill_percent // 100)
        self._update_refill_mark()

    # -- demand -----------------------------------------------------------------------------------------------------

    def plan_request(self) -> int:
        """Return the number of messages to request now, and count them as granted.

        The result is 0 until the buffer falls to its refill threshold, so each crossing of the threshold causes one request
        (RA-10). It never exceeds the free part of the window (IF-17).
        """
        prefetched = self.granted + len(self.queue)
        used = prefetched + (len(self.checked_out) - self.exempt if self._counts_unsettled else 0)
        count = max(0, min(self.window - used, self.max_prefetched - prefetched)) if used <= self.refill_threshold else 0
        size = self._recent_size or ASSUMED_MESSAGE_SIZE
        refill_mark_for_bytes = None
        if count > 0 and size * self.window > self.window_bytes:
            buffered = self.queue.copy()
            used_bytes = sum(map(_size, buffered)) + self.granted * size
            if used_bytes > self._refill_threshold_bytes and used > 0:
                count = 0
            else:
                count = max(min(count, (self.window_bytes - used_bytes) // size), 0 if used else 1)
            # The byte window is full. Lower `refill_mark`, so that callers do not repeat the slow sum of the sizes until enough
            # messages have been consumed.
            if not count:
                excess = max(1, math.ceil((used_bytes - self._refill_threshold_bytes) / size))
                refill_mark_for_bytes = max(len(buffered) - excess, -self.granted)
        if count > 0:
            self.granted += count
            self.requests_sent += 1
        self._update_refill_mark()
        if refill_mark_for_bytes is not None:
            self.refill_mark = min(self.refill_mark, refill_mark_for_bytes)
        return count

    def plan_single_request(self) -> bool:
        """Count one message as requested and return True, unless a message is already requested or buffered.

        A consumer without a window uses this instead of `plan_request` (IF-17).
        """
        if self.granted > 0 or self.queue:
            return False
        self.granted += 1
        self.requests_sent += 1
        return True

    @property
    def over_requested(self) -> bool:
        """Whether the requested messages, at the recent message size, would fill the byte window more than twice.

        The factor of two prevents small variations in size from causing a withdrawal.
        """
        return self.granted * self._recent_size > 2 * self.window_bytes

    @property
    def is_full_of_bytes(self) -> bool:
        """Whether the byte window allows no request until a message leaves the buffer."""
        if self._recent_size * self.window <= self.window_bytes:
            return False
        return self.bytes > min(self._refill_threshold_bytes, self.window_bytes - self._recent_size)

    def remove_surplus(self, count: int) -> list[Arrival]:
        """Remove and return the messages that exceed the byte window, considering only the last `count` messages (RA-9).

        The surplus starts at the first message that does not fit, and no longer counts as fetched. The head of the queue always
        fits.
        """
        buffered = self.queue.copy()  # the receiving thread may pop from the head meanwhile
        remaining_bytes = self.window_bytes
        fitting_count = 0
        for arrival in buffered:
            remaining_bytes -= arrival.size
            if remaining_bytes < 0 and fitting_count:
                break
            fitting_count += 1
        surplus: deque[Arrival] = deque()
        try:
            while len(surplus) < min(count, len(buffered) - fitting_count):
                surplus.appendleft(self.queue.pop())
        except IndexError:
            pass
        self._adjust_fetched(-len(surplus))
        return list(surplus)

    def restore(self, surplus: list[Arrival]) -> None:
        """Append the messages that `remove_surplus` returned, because the broker would not take them back."""
        self.queue.extend(surplus)
        self._adjust_fetched(len(surplus))

    def _adjust_fetched(self, change: int) -> None:
        self.fetched += change
        self._batch_times[-1] = (self.fetched, self._batch_times[-1][1])

    def record_withdrawal(self, count: int) -> None:
        """Record that the demand for `count` messages was withdrawn."""
        self.granted -= min(count, self.granted)
        self._update_refill_mark()

    def record_drain(self) -> None:
        """Record that a drain has cancelled all outstanding demand."""
        self.granted = 0
        self._update_refill_mark()

    def _update_refill_mark(self) -> None:
        self.refill_mark = (
            self.refill_threshold - self.granted - (len(self.checked_out) - self.exempt if self._counts_unsettled else 0)
        )

    # -- messages ---------------------------------------------------------------------------------------------------

    def add(self, batch: list[Arrival], now: float) -> bool:
        """Append a batch that arrived at the monotonic time `now`.

        Return True if no older message is buffered, in which case the consumer may be waiting and must be woken.
        """
        count = len(batch)
        largest = max(map(_size, batch)) or 1
        self._recent_size = max(largest, (7 * self._recent_size + largest) // 8)
        requested = min(count, self.granted)  # Any messages beyond `granted` were already in transit when the demand was withdrawn.
        try:
            self.queue.extend(batch)
        finally:  # These lines make no calls, so they all run even if a signal handler raises right after `extend`.
            self.fetched += count
            self.granted -= requested
            self.refill_mark += requested
        self.may_overflow = (self.granted + len(self.queue)) * largest > self.window_bytes
        batch_times = self._batch_times
        removed = self.fetched - len(self.queue)
        while batch_times and batch_times[0][0] <= removed:
            batch_times.popleft()
        batch_times.append((self.fetched, now))
        return len(self.queue) <= count

    def check_out(self, limit: int, wall: float) -> tuple[list[Arrival], list[Arrival]]:
        """Pop up to `limit` unexpired messages from the head. Return them, and the expired messages that were skipped (RA-11).

        `wall` is the current time in seconds since the epoch.
        """
        unexpired: list[Arrival] = []
        expired: list[Arrival] = []
        queue = self.queue
        checked_out = self.checked_out
        while queue and len(unexpired) < limit:
            arrival = queue.popleft()
            expires_at = arrival.expires_at
            if expires_at is not None and expires_at <= wall:
                expired.append(arrival)
            else:
                checked_out[id(arrival)] = arrival
                unexpired.append(arrival)
        self.expired += len(expired)
        self._update_refill_mark()
        return unexpired, expired

    def check_out_selected(self, chosen: Iterable[Arrival], wall: float) -> tuple[list[Arrival], list[Arrival]]:
        """Remove the `chosen` messages from any position in the queue.

        Return the unexpired and the expired messages in two lists.
        """
        identities = set(map(id, chosen))
        unexpired: list[Arrival] = []
        expired: list[Arrival] = []
        for arrival in self.remove(lambda arrival: id(arrival) in identities):
            is_expired = arrival.expires_at is not None and arrival.expires_at <= wall
            (expired if is_expired else unexpired).append(arrival)
        self.checked_out.update((id(arrival), arrival) for arrival in unexpired)
        self.expired += len(expired)
        self._update_refill_mark()
        return unexpired, expired

    def check_out_expired(self, arrivals: Iterable[Arrival]) -> None:
        """Mark expired messages of `check_out` as `EXPIRED`, and check them out after all."""
        for arrival in arrivals:
            arrival.expires_at = EXPIRED
            self.checked_out[id(arrival)] = arrival
            self.expired -= 1
        self._update_refill_mark()

    def put_back(self, arrivals: Iterable[Arrival]) -> None:
        """Return messages to the head of the queue in the given order, and count them as undelivered."""
        for arrival in reversed(list(arrivals)):
            checked_out = self.checked_out.pop(id(arrival), None)
            if checked_out is not None and arrival.handed_over:
                self.delivered -= 1
                arrival.handed_over = False
            self.queue.appendleft(arrival)
        self._update_refill_mark()

    def remove(self, predicate: Callable[[Arrival], bool]) -> list[Arrival]:
        """Remove and return the messages that match `predicate`. Both they and the remaining messages keep their order."""
        removed: list[Arrival] = []
        remaining: list[Arrival] = []
        try:
            while True:
                arrival = self.queue.pop()
                (removed if predicate(arrival) else remaining).append(arrival)
        except IndexError:
            pass
        self.queue.extend(reversed(remaining))
        removed.reverse()
        self._update_refill_mark()
        return removed

    def release(self, predicate: Callable[[Arrival], bool]) -> list[Arrival]:
        """Remove and return the messages that match `predicate`, and count them as released."""
        released = self.remove(predicate)
        self.released += len(released)
        return released

    def discard_taken(self, *, sent_settled: bool) -> tuple[list[Arrival], list[Arrival]]:
        """Remove all taken messages from the buffer (RA-16). Return two lists: the discarded and the interrupted messages.

        An interrupted message is a persistent message whose receive was interrupted by an exception after the acknowledgement. It
        counts as delivered, because persistent messages are never discarded. With `sent_settled`, the broker settles every message
        as it sends it, so all removed messages count as discarded.
        """
        taken = self.remove(lambda arrival: arrival.settled)
        interrupted = [] if sent_settled else list(filter(_persistent, taken))
        discarded = list(filterfalse(_persistent, taken)) if interrupted else taken
        self.discarded += len(discarded)
        self.delivered += len(interrupted)
        return discarded, interrupted

    def older_than(self, now: float, min_age: float) -> dict[int, float]:
        """Return the age in seconds of each message that has been buffered for at least `min_age`, keyed by `id()` (RA-11).

        Arrival times are recorded per batch. If messages were removed from the middle of the queue, an age can be too low, but
        never too high.
        """
        buffered = list(self.queue.copy())
        ages: dict[int, float] = {}
        position = 0
        for fetched, arrived_at in self._batch_times.copy():
            if now - arrived_at < min_age:
                break
            end = len(buffered) - (self.fetched - fetched)
            for arrival in buffered[position : max(position, end)]:
                ages[id(arrival)] = now - arrived_at
            position = max(position, end)
        return ages

    def forget(self, arrivals: Iterable[Arrival]) -> tuple[int, int]:
        """Remove settled messages from `checked_out`. Return how many were removed, and how many of those were never delivered."""
        removed = undelivered = 0
        for arrival in arrivals:
            if self.checked_out.pop(id(arrival), None) is not None:
                removed += 1
                undelivered += not arrival.handed_over
        self._update_refill_mark()
        return removed, undelivered

    # -- statistics -------------------------------------------------------------------------------------------------

    @property
    def bytes(self) -> int:
        """The total size of the buffered messages in bytes."""
        return sum(map(_size, self.queue.copy()))

    @property
    def finished(self) -> int:
        """The number of messages that have left the buffer, except released ones and those still being processed."""
        return self.fetched - len(self.queue) - len(self.checked_out) - self.released

    def oldest_age(self, now: float) -> float:
        """Return the seconds that the first message has been buffered, or 0.0 if the buffer is empty.

        Arrival times are recorded per batch, so the result may be the age of an adjacent batch.
        """
        buffered = len(self.queue)
        removed = self.fetched - buffered
        return (
            next((now - arrived_at for fetched, arrived_at in self._batch_times.copy() if fetched > removed), 0.0)
            if buffered
            else 0.0
        )

    def counters(self) -> BufferCounters:
        """Return a snapshot of all counters (RA-26)."""
        buffered = self.queue.copy()
        return BufferCounters(
            fetched=self.fetched,
            delivered=self.delivered,
            buffered=len(buffered),
            buffered_taken=sum(arrival.settled for arrival in buffered),
            buffered_bytes=sum(map(_size, buffered)),
            held=sum(not arrival.handed_over for arrival in tuple(self.checked_out.values())),
            released=self.released,
            purged=self.purged,
            expired=self.expired,
            discarded=self.discarded,
            requests_sent=self.requests_sent,
            taken=self.taken,
            granted=self.granted,
        )
