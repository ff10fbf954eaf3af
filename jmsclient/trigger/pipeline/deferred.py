"""Holds unsettled messages outside the buffer: copies to check again later, and failed messages awaiting release.

Requires the pipeline lock. Rules: IF-12, TR-67.
"""

from __future__ import annotations

import heapq
import logging
import math
from collections import deque
from collections.abc import Callable
from itertools import count

from jmsclient.events import emit
from jmsclient.transport.contract import RELEASE, Arrival, Outcome
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.lane_group import Key
from jmsclient.trigger.state.work_item import WorkItem


class Deferred:
    """At most half the window waits here. Beyond that a message goes back at once, and no more are asked for until one is due.

    A copy of a message that runs in this trigger is due as soon as that run has ended. `hold_limit` in seconds is the
    provider's: at half of it, counted from when a message came, the message goes back (RA-15).
    """

    def __init__(
        self, context: TriggerContext, in_flight: InFlight, wake: Callable[[], None], hold_limit: float | None = None
    ) -> None:
        """`wake` wakes the pipeline."""
        self._in_flight = in_flight
        self._clock = context.clock
        self._declaration = context.declaration
        self._intake = in_flight.intake
        self._wake = wake
        self._most = max(1, context.declaration.window // 2)
        self._hold = math.inf if hold_limit is None else hold_limit / 2
        self._withholds = False  # demand: for too many are held
        self._order = count()
        self._heap: list[tuple[float, int, Arrival, Key]] = []
        self._failed: list[tuple[float, int, WorkItem, Outcome]] = []
        self._left: deque[Key] = deque()  # of whose first deliveries have ended; any thread adds
        self._told: deque[str | None] = deque(maxlen=context.declaration.window)
        """Messages of which it was said that others wait for them."""
        self._asked_again: deque[str] = deque(maxlen=context.declaration.window)
        """Tokens of runs that had ended when a copy came. If the copy is in progress all the same, because that run left its
        entry In Doubt, it waits as for another worker's."""

    def __len__(self) -> int:
        return len(self._heap) + len(self._failed)

    @property
    def _full(self) -> bool:
        """There is no room for another message: no more are asked for until one is due."""
        if len(self) < self._most:
            return False
        self._intake.stop()
        self._withholds = True
        return True

    @property
    def arrivals(self) -> list[Arrival]:
        """All that wait here, in no order."""
        return [arrival for _, _, arrival, _ in self._heap] + [work.arrival for _, _, work, _ in self._failed]

    def add_failed(self, work: WorkItem, outcome: Outcome, wait: float) -> None:
        """Give the message back with `outcome` when `wait` seconds are over; at once where too many wait."""
        if self._full:
            self._in_flight.give_back(work, outcome)
            return
        self._tell_others_wait(work, wait, "failed and will be redelivered")
        self._in_flight.drop(work)
        due = min(self._clock.monotonic() + wait, self._release_at(work.arrival))
        heapq.heappush(self._failed, (due, next(self._order), work, outcome))

    def add(self, work: WorkItem, delay: float) -> None:
        """Have the message decided again when `delay` seconds are over; give it back at once where too many wait."""
        in_flight, arrival = self._in_flight, work.arrival
        if self._full:
            in_flight.leave(arrival, RELEASE, head=True)
            return
        owner = None if work.entry is None else work.entry.owner
        self._tell_others_wait(work, delay, f"is running in {owner or 'another worker'} and will be checked again")
        key = (work.id, work.source)
        in_flight.awaited.add(key, self._has_left)
        if self._left_meanwhile(work):
            delay = 0.0
        heapq.heappush(self._heap, (self._clock.monotonic() + delay, next(self._order), arrival, key))

    def take(self, now: float, limit: int) -> list[Arrival]:
        """Up to `limit` messages that are to be decided again now."""
        if self._left:
            self._advance(now)
        arrivals: list[Arrival] = []
        while self._heap and self._heap[0][0] <= now and len(arrivals) < limit:
            _, _, arrival, key = heapq.heappop(self._heap)
            self._in_flight.awaited.remove(key, self._has_left)
            arrivals.append(arrival)
        return arrivals

    def take_all(self) -> list[Arrival]:
        """Take all of them out: nothing waits here any more."""
        failed, self._failed = sorted(self._failed, key=lambda one: one[:2]), []
        return [work.arrival for _, _, work, _ in failed] + self._taken(lambda _: True)

    def watch(self, now: float, *, withheld: bool, may_ask: bool) -> None:
        """Give back what may be tried again, and what may not be held any longer; where the trigger takes nothing for now
        (`withheld`), all of it. Ask for messages again, if the trigger may, when one is due."""
        if len(self) and withheld:
            for arrival in self.take_all():
                self._in_flight.leave(arrival, RELEASE)
        elif self._heap and self._hold < math.inf and self._first_release() <= now:
            self._release(now)
        due = not len(self) or bool(self._heap and (self._left or self._heap[0][0] <= now))
        while self._failed and self._failed[0][0] <= now:
            _, _, work, outcome = heapq.heappop(self._failed)
            self._in_flight.give_back(work, outcome)
            due = True
        if self._withholds and may_ask and due:
            self._withholds = False
            self._intake.start()

    def due(self, *, able: bool) -> list[float]:
        """When to look again; `able`: a handler is free to take what is due."""
        due = [self._failed[0][0]] if self._failed else []
        if not self._heap:
            return due
        due += [] if self._hold == math.inf else [self._first_release()]
        if able:
            due.append(0.0 if self._left else self._heap[0][0])
        return due

    def _tell_others_wait(self, work: WorkItem, seconds: float, what: str) -> None:
        """Say, once a message, for whom others wait and how long (TR-62, TR-71)."""
        message_id = work.arrival.content.message_id
        if not self._in_flight.in_order(work.arrival) or message_id in self._told:
            return
        self._told.append(message_id)
        name, order_key = self._declaration.name, self._declaration.order_key
        others = "all others" if order_key is None else f"others with the same {order_key!r}"
        lease_left = round(work.entry.lease_left, 3) if work.entry is not None and work.entry.lease_alive else None
        at_most = "" if lease_left is None else f"; if that worker dies, its lease ends in {lease_left:.0f} s"
        text = f"trigger {name!r} keeps its order: {others} wait for message {message_id}, which {what} in {seconds:.3g} s{at_most}"
        passing = "; ordered=False lets them pass" if order_key is None else ""
        emit(
            "trigger",
            "order_waits",
            text + passing,
            trigger=name,
            message_id=message_id,
            seconds=round(seconds, 3),
            lease_left=lease_left,
            order_by=order_key,
        )

    def _left_meanwhile(self, work: WorkItem) -> bool:
        """The run that this copy was to wait for was in this trigger, and has ended since the history said that it goes on;
        said once a run."""
        entry = work.entry
        if (
            entry is None
            or not entry.lease_alive
            or entry.token in self._asked_again
            or not self._in_flight.awaited.was_here(entry.token)
        ):
            return False
        self._asked_again.append(entry.token)
        return True

    def _has_left(self, key: Key) -> None:
        """A message with this id has left the trigger; called on the thread of whichever lane had it."""
        self._left.append(key)
        self._wake()

    def _advance(self, now: float) -> None:
        """Copies whose originals have left the trigger need not wait any longer."""
        left = {self._left.popleft() for _ in range(len(self._left))}
        self._heap = [(now if key in left else due, order, arrival, key) for due, order, arrival, key in self._heap]
        heapq.heapify(self._heap)

    def _taken(self, which: Callable[[Arrival], bool]) -> list[Arrival]:
        """Take those out for which `which` is true, in the order in which they are due."""
        gone = sorted((one for one in self._heap if which(one[2])), key=lambda one: one[:2])
        self._heap = [one for one in self._heap if not which(one[2])]
        heapq.heapify(self._heap)
        for _, _, _, key in gone:
            self._in_flight.awaited.remove(key, self._has_left)
        return [arrival for _, _, arrival, _ in gone]

    def _first_release(self) -> float:
        return min(self._release_at(arrival) for _, _, arrival, _ in self._heap)

    def _release_at(self, arrival: Arrival) -> float:
        if arrival.locked_until is None:
            return math.inf
        limit = self._intake.hold_limit
        return arrival.locked_until - (limit / 2 if limit else self._hold)

    def _release(self, now: float) -> None:
        in_flight, name = self._in_flight, self._declaration.name
        over = self._taken(lambda arrival: self._release_at(arrival) <= now)
        for arrival in over:
            in_flight.leave(arrival, RELEASE, head=True)
        text = (
            f"trigger {name!r}: released {len(over)} waiting messages after half of the broker's time limit for "
            "unacknowledged messages"
        )
        emit(
            "trigger",
            "hold_limit",
            text,
            level=logging.WARNING,
            trigger=name,
            released=len(over),
        )
