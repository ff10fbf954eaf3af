"""Holds unsettled messages outside the buffer.

There are two kinds. A *duplicate* is another delivery of a message that is still running, and is checked against the history
again later. A failed message waits to be released.

Requires the pipeline lock. Rules: IF-12, TR-67.
"""

from __future__ import annotations

import heapq
import logging
import math
from collections import deque
from collections.abc import Callable
from itertools import count

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.history.owner import is_dead
from jmsclient.transport.brokers.origin import first_id
from jmsclient.transport.contract import RELEASE, Arrival, Outcome
from jmsclient.trigger.pipeline.sizing import BufferSizing
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.demand import Pause
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.lane_group import Key
from jmsclient.trigger.state.settlements import Settlements
from jmsclient.trigger.state.work_item import WorkItem


class DeferredMessages:
    """Holds messages until they are due to be checked again or released.

    Beside the allowance, half the window may wait. Any further message is released at once, and fetching pauses until a message
    is due. On a Java client the whole window may wait, because each release would use up a delivery (IF-46).

    Another delivery of a message that runs in this trigger is due as soon as that run ends. `hold_limit` is the broker's limit in
    seconds for unacknowledged messages. A message is released after half that time, counted from its arrival (RA-15).
    """

    def __init__(
        self,
        context: TriggerContext,
        in_flight: InFlight,
        settlements: Settlements,
        wake: Callable[[], None],
        hold_limit: float | None = None,
        *,
        sizing: BufferSizing,
    ) -> None:
        """Create an empty collection. `wake` wakes the pipeline."""
        self._in_flight = in_flight
        self._settlements = settlements
        self._clock = context.clock
        self._declaration = context.declaration
        self._intake = context.intake
        self._demand = context.demand
        self._wake = wake
        self._sizing = sizing
        self._max_hold = math.inf if hold_limit is None else hold_limit / 2
        self._has_paused_fetching = False
        self._sequence = count()
        self._duplicates: list[tuple[float, int, Arrival, Key]] = []
        self._failed: list[tuple[float, int, WorkItem, Outcome]] = []
        # The history keys of running messages that have ended while another delivery waited for them. Any thread may append.
        self._ended_keys: deque[Key] = deque()
        self._reported_ids: deque[str | None] = deque(maxlen=context.declaration.window)
        """The ids of the messages for which `order_waits` has been emitted."""
        self._rechecked_tokens: deque[str] = deque(maxlen=context.declaration.window)
        """The tokens of runs that had already ended when another delivery of their message was deferred.

        That delivery is rechecked at once, but only once per run, because the run may have left its entry in progress. The delivery
        then waits normally, as it would for another worker's run.
        """

    def __len__(self) -> int:
        return len(self._duplicates) + len(self._failed)

    @property
    def has_room(self) -> bool:
        """Whether another message may be deferred."""
        if len(self) < self._sizing.max_deferred:
            return True
        if len(self) >= self._sizing.max_deferred + (self._sizing.allowance or 0):
            return False
        waiting = self.waiting()
        exempt = self._sizing.exempt((arrival.size for arrival in waiting), self._intake.buffer.window_bytes)
        counted_duplicates = min(len(self._duplicates), len(waiting) - exempt) if waiting else len(self._duplicates)
        return len(self._failed) + counted_duplicates < self._sizing.max_deferred

    def waiting(self) -> list[Arrival]:
        """Return the messages that share the allowance: those that wait for a retry, and then the duplicates."""
        if not (self._in_flight.awaiting_retry or self._duplicates):
            return []
        arrivals = [item.arrival for item in self._in_flight.awaiting_retry.values()] + [entry[2] for entry in self._duplicates]
        return [arrival for arrival in arrivals if id(arrival) in self._intake.buffer.checked_out]  # parked ones need no place

    @property
    def duplicates_block(self) -> bool:
        """Whether fetching is paused, mainly because of waiting duplicates."""
        return self._has_paused_fetching and len(self._duplicates) > len(self._failed)

    def _pause_if_full(self) -> bool:
        """Return whether the maximum number of messages is deferred. If so, stop fetching until a message is due."""
        if self.has_room:
            return False
        self._demand.pause(Pause.DEFERRED)
        self._has_paused_fetching = True
        return True

    @property
    def arrivals(self) -> list[Arrival]:
        """All deferred messages, in no particular order."""
        return [arrival for _, _, arrival, _ in self._duplicates] + [item.arrival for _, _, item, _ in self._failed]

    def add_failed(self, item: WorkItem, outcome: Outcome, wait: float) -> None:
        """Release a failed message with `outcome` after `wait` seconds, or at once if too many messages are deferred."""
        if self._pause_if_full():
            self._settlements.release(item, outcome)
            return
        self._report_blocking(item, wait, has_failed=True)
        self._in_flight.untrack(item)
        due = min(self._clock.monotonic() + wait, self._release_at(item.arrival))
        heapq.heappush(self._failed, (due, next(self._sequence), item, outcome))

    def add(self, item: WorkItem, delay: float) -> None:
        """Check the message again after `delay` seconds. Release it at once if too many messages are deferred."""
        arrival = item.arrival
        if self._pause_if_full():
            self._settlements.queue_settlement(arrival, RELEASE, head=True)
            return
        self._report_blocking(item, delay, has_failed=False)
        key = (item.id, item.source)
        self._in_flight.duplicate_waiters.add(key, self._on_original_ended)
        if self._has_just_ended(item):
            delay = 0.0
        heapq.heappush(self._duplicates, (self._clock.monotonic() + delay, next(self._sequence), arrival, key))

    def take(self, now: float, limit: int) -> list[Arrival]:
        """Remove and return up to `limit` messages that are due to be checked again."""
        if self._ended_keys:
            self._expedite_unblocked_duplicates(now)
        arrivals: list[Arrival] = []
        while self._duplicates and self._duplicates[0][0] <= now and len(arrivals) < limit:
            _, _, arrival, key = heapq.heappop(self._duplicates)
            self._in_flight.duplicate_waiters.remove(key, self._on_original_ended)
            arrivals.append(arrival)
        return arrivals

    def take_all(self) -> list[Arrival]:
        """Remove and return all deferred messages."""
        failed, self._failed = sorted(self._failed, key=lambda entry: entry[:2]), []
        return [item.arrival for _, _, item, _ in failed] + self._take_matching(lambda _: True)

    def tick(self, now: float, *, release_all: bool) -> None:
        """Release the failed messages that are due, and the messages that have been held too long.

        With `release_all`, release every message, because the trigger is paused.
        """
        if len(self) and release_all:
            for arrival in self.take_all():
                self._settlements.queue_settlement(arrival, RELEASE)
        elif self._duplicates and self._max_hold < math.inf and self._next_release_time() <= now:
            self._release(now)
        is_duplicate_due = self._duplicates and (self._ended_keys or self._duplicates[0][0] <= now)
        may_resume = is_duplicate_due or not len(self)
        while self._failed and self._failed[0][0] <= now:
            _, _, item, outcome = heapq.heappop(self._failed)
            self._settlements.release(item, outcome)
            may_resume = True
        if self._has_paused_fetching and may_resume:
            self._has_paused_fetching = False
            self._demand.resume(Pause.DEFERRED)

    def deadlines(self, *, can_take: bool) -> list[float]:
        """Return the times at which messages become due.

        `can_take` is whether a handler is free for a message that is rechecked.
        """
        deadlines = [self._failed[0][0]] if self._failed else []
        if not self._duplicates:
            return deadlines
        deadlines += [] if self._max_hold == math.inf else [self._next_release_time()]
        if can_take:
            deadlines.append(0.0 if self._ended_keys else self._duplicates[0][0])
        return deadlines

    def _report_blocking(self, item: WorkItem, seconds: float, *, has_failed: bool) -> None:
        """Log, once per message, that the message blocks later ones and for how long (TR-62, TR-71)."""
        message_id = first_id(item.arrival.content)
        if not self._in_flight.is_ordered(item.arrival) or message_id in self._reported_ids:
            return
        self._reported_ids.append(message_id)
        name = self._declaration.name
        order_key = self._in_flight.order_key
        others = "all others" if order_key is None else f"others with the same {order_key!r}"
        lease_left = round(item.entry.lease_left, 3) if item.entry is not None and item.entry.lease_alive else None
        owner = None if item.entry is None else item.entry.owner
        lease_hint = ""
        if has_failed:
            description = "failed and will be redelivered"
        elif owner and is_dead(owner):
            description = f"was running in {owner} when that worker died, and will be checked again"
        else:
            description = f"is running in {owner or 'another worker'} and will be checked again"
            lease_hint = "" if lease_left is None else f"; if that worker dies, its lease ends in {lease_left:.0f} s"
        text = (
            f"trigger {display_name(name)!r} keeps its order: {others} wait for message {message_id}, "
            f"which {description} in {seconds:.3g} s{lease_hint}"
        )
        ordering_hint = "; ordered=False lets them pass" if self._declaration.order_key is None else ""
        emit(
            "trigger",
            "order_waits",
            text + ordering_hint,
            trigger=name,
            message_id=message_id,
            seconds=round(seconds, 3),
            lease_left=lease_left,
            order_by=order_key,
        )

    def _has_just_ended(self, item: WorkItem) -> bool:
        """Return whether the run that this delivery waits for has ended since the history reported it as running.

        Only runs of this trigger count. The result is True at most once per run.
        """
        entry = item.entry
        if entry is None or not entry.lease_alive:  # the history has reported no running call
            return False
        if entry.token in self._rechecked_tokens or not self._in_flight.duplicate_waiters.has_run_ended(entry.token):
            return False
        self._rechecked_tokens.append(entry.token)
        return True

    def _on_original_ended(self, key: Key) -> None:
        """Record that a message with this key has left the trigger. Called on the thread of the lane that had the message."""
        self._ended_keys.append(key)
        self._wake()

    def _expedite_unblocked_duplicates(self, now: float) -> None:
        """Make each deferred delivery due now if the running delivery that it waits for has left the trigger."""
        ended = {self._ended_keys.popleft() for _ in range(len(self._ended_keys))}
        self._duplicates = [(now if key in ended else due, order, arrival, key) for due, order, arrival, key in self._duplicates]
        heapq.heapify(self._duplicates)

    def _take_matching(self, predicate: Callable[[Arrival], bool]) -> list[Arrival]:
        """Remove and return the deliveries that wait to be rechecked and satisfy `predicate`, earliest first."""
        removed = sorted((entry for entry in self._duplicates if predicate(entry[2])), key=lambda entry: entry[:2])
        self._duplicates = [entry for entry in self._duplicates if not predicate(entry[2])]
        heapq.heapify(self._duplicates)
        for _, _, _, key in removed:
            self._in_flight.duplicate_waiters.remove(key, self._on_original_ended)
        return [arrival for _, _, arrival, _ in removed]

    def _next_release_time(self) -> float:
        return min(self._release_at(arrival) for _, _, arrival, _ in self._duplicates)

    def _release_at(self, arrival: Arrival) -> float:
        if arrival.locked_until is None:
            return math.inf
        limit = self._intake.hold_limit
        return arrival.locked_until - (limit / 2 if limit else self._max_hold)

    def _release(self, now: float) -> None:
        name = self._declaration.name
        overdue = self._take_matching(lambda arrival: self._release_at(arrival) <= now)
        for arrival in overdue:
            self._settlements.queue_settlement(arrival, RELEASE, head=True)
        text = (
            f"trigger {display_name(name)!r}: released {len(overdue)} waiting messages after half of the broker's time limit for "
            "unacknowledged messages"
        )
        emit(
            "trigger",
            "hold_limit",
            text,
            level=logging.WARNING,
            trigger=name,
            released=len(overdue),
        )
