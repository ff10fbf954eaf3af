"""The buffer of kept and taken messages: their order, the window in messages and bytes, refills and counters.

It has no lock or clock: `Intake` guards it and passes the time in. For speed, the receiving thread pops `queue` from the left
without the lock. All other code must remove from the right (`remove`), so that a thread that has read `queue[0]` either pops
that message or finds the queue empty. Iterate over `queue.copy()`: unlike `tuple(queue)`, it is atomic even without the GIL.

Rules RA-5, RA-6, RA-9 to RA-11, RA-16, RA-26, IF-16, IF-17.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import filterfalse
from operator import attrgetter
from typing import Literal

from jmsclient.deprecated import forward_deprecated_members
from jmsclient.transport.contract import Arrival

ASSUMED_MESSAGE_SIZE = 65536
"""Bytes a message is taken to have before the first one arrived: bounds what the first request can flood."""
_size, _persistent = attrgetter("size"), attrgetter("persistent")


@dataclass(frozen=True, kw_only=True, slots=True)
class BufferCounters:
    """A snapshot of a consumer's buffer counters.

    When the consumer is idle, `fetched` is the sum of `delivered`, `buffered`, `held`, `released`, `purged`, `expired`,
    `discarded` and `refused`.
    """

    fetched: int
    delivered: int
    buffered: int
    buffered_taken: int
    """Buffered messages that are already acknowledged, which a crash would lose."""
    buffered_bytes: int
    """The size of the buffered messages."""
    held: int
    released: int
    purged: int
    expired: int
    discarded: int
    refused: int
    requests_sent: int
    """Requests to the broker for more messages."""
    taken: int
    """Messages that were settled on arrival."""
    granted: int
    """Messages requested from the broker that have not arrived yet."""


GAUGE_NAMES = ("buffered", "buffered_taken", "buffered_bytes", "held", "granted")
"""Counters that say how it is at the moment; the others only rise."""


@forward_deprecated_members
class Buffer:
    """One consumer's or trigger's buffer (RA-8). `window` in messages, `window_bytes` in bytes, `refill` in percent."""

    __slots__ = (
        "_batch_times",
        "_counts_unsettled",
        "_recent_size",
        "_refill_percent",
        "_refill_threshold",
        "_refill_threshold_bytes",
        "_window_bytes",
        "checked_out",
        "delivered",
        "discarded",
        "expired",
        "fetched",
        "granted",
        "max_prefetched",
        "may_overflow",
        "purged",
        "queue",
        "refill_mark",
        "refused",
        "released",
        "requests_sent",
        "taken",
        "window",
    )

    def __init__(self, *, window: int, window_bytes: int, refill: int | Literal["empty"], counts_unsettled: bool) -> None:
        refill_percent = 0 if refill == "empty" else refill
        self.queue: deque[Arrival] = deque()
        self.granted = 0
        """Requested and not yet arrived."""
        self.checked_out: dict[int, Arrival] = {}
        """Handed out by `take` and not settled, by identity."""
        self.may_overflow = False
        """The last batch may have been too large for the window in bytes, or what is asked for is: worth to be looked at."""
        self.refill_mark = -1
        """While more messages than this are buffered, `plan` would ask for none."""
        self.fetched = self.delivered = self.released = self.discarded = self.expired = self.purged = self.refused = 0
        self.requests_sent = self.taken = 0
        self._batch_times: deque[tuple[int, float]] = deque()  # of each batch: `fetched` after it, and when it came
        self._refill_percent = refill_percent
        self._window_bytes = window_bytes
        self._refill_threshold_bytes = window_bytes * refill_percent // 100
        self._recent_size = 0
        self._counts_unsettled = counts_unsettled
        self.set_window(window)

    def set_window(self, window: int) -> None:
        """Set the window in messages; before anything was requested."""
        self.window = window
        self.max_prefetched = window
        """How many messages of the window may wait in the buffer or be on their way."""
        self._refill_threshold = min(window - 1, window * self._refill_percent // 100)
        self._update_refill_mark()

    # -- demand -----------------------------------------------------------------------------------------------------

    def plan_request(self) -> int:
        """How many to request now, counted as granted; 0 while more than the refill share is left. One answer above 0 for
        each crossing of that share (RA-10), and never more than fits into the window (IF-17)."""
        prefetched = self.granted + len(self.queue)
        used = prefetched + (len(self.checked_out) if self._counts_unsettled else 0)
        count = max(0, min(self.window - used, self.max_prefetched - prefetched)) if used <= self._refill_threshold else 0
        size = self._recent_size or ASSUMED_MESSAGE_SIZE
        byte_mark = None
        if count > 0 and size * self.window > self._window_bytes:
            buffered = self.queue.copy()
            used_bytes = sum(map(_size, buffered)) + self.granted * size
            if used_bytes > self._refill_threshold_bytes and used > 0:
                count = 0
            else:
                count = max(min(count, (self._window_bytes - used_bytes) // size), 0 if used else 1)
            if not count:  # not each message that leaves is worth a new sum, only as many as the bytes that are too many
                excess = max(1, -(-(used_bytes - self._refill_threshold_bytes) // size))
                byte_mark = max(len(buffered) - excess, -self.granted)
        if count > 0:
            self.granted += count
            self.requests_sent += 1
        self._update_refill_mark()
        if byte_mark is not None:
            self.refill_mark = min(self.refill_mark, byte_mark)
        return count

    def plan_single_request(self) -> bool:
        """Without a window: ask for one message, unless one is asked for or here already (IF-17)."""
        if self.granted > 0 or self.queue:
            return False
        self.granted += 1
        self.requests_sent += 1
        return True

    @property
    def over_requested(self) -> bool:
        """Messages turned out so large that what is granted is twice what the window in bytes allows. Twice, so that a small
        difference in size costs nothing."""
        return self.granted * self._recent_size > 2 * self._window_bytes

    def remove_surplus(self, count: int) -> list[Arrival]:
        """Take out those of the last `count` messages for which the window in bytes has no room, from the first that does not fit
        on, as if they had not come. One always fits where nothing else waits (RA-9)."""
        buffered = self.queue.copy()  # some may leave at the head meanwhile
        remaining_bytes, fitting = self._window_bytes, 0
        for arrival in buffered:
            remaining_bytes -= arrival.size
            if remaining_bytes < 0 and fitting:
                break
            fitting += 1
        surplus: deque[Arrival] = deque()
        try:
            while len(surplus) < min(count, len(buffered) - fitting):
                surplus.appendleft(self.queue.pop())
        except IndexError:
            pass
        self._adjust_fetched(-len(surplus))
        return list(surplus)

    def restore(self, surplus: list[Arrival]) -> None:
        """What was cut has to stay."""
        self.queue.extend(surplus)
        self._adjust_fetched(len(surplus))

    def _adjust_fetched(self, change: int) -> None:
        self.fetched += change
        self._batch_times[-1] = (self.fetched, self._batch_times[-1][1])

    def record_withdrawal(self, count: int) -> None:
        """The provider has taken back the demand for `count` messages: so many fewer are expected."""
        self.granted -= min(count, self.granted)
        self._update_refill_mark()

    def record_drain(self) -> None:
        """All demand was taken back."""
        self.granted = 0
        self._update_refill_mark()

    def _update_refill_mark(self) -> None:
        self.refill_mark = self._refill_threshold - self.granted - (len(self.checked_out) if self._counts_unsettled else 0)

    # -- messages ---------------------------------------------------------------------------------------------------

    def add(self, batch: list[Arrival], now: float) -> bool:
        """A batch behind all others, at `now` (monotonic). True where a receiver may be waiting: nothing older was left."""
        count = len(batch)
        largest = max(map(_size, batch)) or 1
        self._recent_size = max(largest, (7 * self._recent_size + largest) // 8)
        requested = min(count, self.granted)  # others were on their way when demand was taken back
        try:
            self.queue.extend(batch)
        finally:  # plain stores: an exception from a signal handler that strikes after `extend` still finds them done
            self.fetched += count
            self.granted -= requested
            self.refill_mark += requested
        self.may_overflow = (self.granted + len(self.queue)) * largest > self._window_bytes
        batch_times, removed = self._batch_times, self.fetched - len(self.queue)
        while batch_times and batch_times[0][0] <= removed:
            batch_times.popleft()
        batch_times.append((self.fetched, now))
        return len(self.queue) <= count

    def take(self, limit: int, wall: float) -> tuple[list[Arrival], list[Arrival]]:
        """Up to `limit` from the head, and those that had expired by `wall` (seconds since 1970; RA-11)."""
        taken: list[Arrival] = []
        expired: list[Arrival] = []
        queue, checked_out = self.queue, self.checked_out
        while queue and len(taken) < limit:
            arrival = queue.popleft()
            expires_at = arrival.expires_at
            if expires_at is not None and expires_at <= wall:
                expired.append(arrival)
            else:
                checked_out[id(arrival)] = arrival
                taken.append(arrival)
        self.expired += len(expired)
        self._update_refill_mark()
        return taken, expired

    def take_selected(self, chosen: Iterable[Arrival], wall: float) -> tuple[list[Arrival], list[Arrival]]:
        """As `take`, but only these, wherever they wait; the others stay in order."""
        identities = set(map(id, chosen))
        taken: list[Arrival] = []
        expired: list[Arrival] = []
        for arrival in self.remove(lambda arrival: id(arrival) in identities):
            is_expired = arrival.expires_at is not None and arrival.expires_at <= wall
            (expired if is_expired else taken).append(arrival)
        self.checked_out.update((id(arrival), arrival) for arrival in taken)
        self.expired += len(expired)
        self._update_refill_mark()
        return taken, expired

    def put_back(self, arrivals: Iterable[Arrival]) -> None:
        """Put arrivals back at the head, in the order given, as if nobody had seen them."""
        for arrival in reversed(list(arrivals)):
            checked_out = self.checked_out.pop(id(arrival), None)
            if checked_out is not None and arrival.handed_over:
                self.delivered -= 1
                arrival.handed_over = False
            self.queue.appendleft(arrival)
        self._update_refill_mark()

    def remove(self, predicate: Callable[[Arrival], bool]) -> list[Arrival]:
        """Take out those that `which` names, in order; the others stay in order."""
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
        """Remove the messages that `predicate` selects, and count them as released."""
        released = self.remove(predicate)
        self.released += len(released)
        return released

    def discard_taken(self, *, sent_settled: bool) -> tuple[list[Arrival], list[Arrival]]:
        """Remove all taken messages, and return the discarded ones and the interrupted ones (RA-16).

        Unless the broker settles messages as it sends them, a persistent message is here only because an exception interrupted
        its receive after the acknowledgement. It counts as delivered, because persistent messages are never discarded.
        """
        taken = self.remove(lambda arrival: arrival.settled)
        interrupted = [] if sent_settled else list(filter(_persistent, taken))
        discarded = list(filterfalse(_persistent, taken)) if interrupted else taken
        self.discarded += len(discarded)
        self.delivered += len(interrupted)
        return discarded, interrupted

    def older_than(self, now: float, min_age: float) -> dict[int, float]:
        """Seconds that each message at the head has waited which waited at least `least`, by identity (RA-11). By batches; where
        messages left from the middle, some are found later than they could be, never earlier."""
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
        """Forget arrivals that are settled. Returns how many of them were out, and how many of those nobody had seen."""
        known = unseen = 0
        for arrival in arrivals:
            if self.checked_out.pop(id(arrival), None) is not None:
                known += 1
                unseen += not arrival.handed_over
        self._update_refill_mark()
        return known, unseen

    # -- figures ----------------------------------------------------------------------------------------------------

    @property
    def bytes(self) -> int:
        """Bytes of the messages that wait in the buffer."""
        return sum(map(_size, self.queue.copy()))

    def oldest_age(self, now: float) -> float:
        """Seconds that the head has waited; 0.0 where nothing waits. By batches, so it may name the batch before."""
        buffered = len(self.queue)
        removed = self.fetched - buffered
        return (
            next((now - arrived_at for fetched, arrived_at in self._batch_times.copy() if fetched > removed), 0.0)
            if buffered
            else 0.0
        )

    def counters(self) -> BufferCounters:
        """All counters at this moment (RA-26)."""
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
            refused=self.refused,
            requests_sent=self.requests_sent,
            taken=self.taken,
            granted=self.granted,
        )
