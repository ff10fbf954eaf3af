"""The lanes that consume one destination of a trigger.

On a JMS provider each lane of a transacted trigger costs a session and several threads, and holds one message at a time. For such a
provider the pool is *elastic*: it keeps one lane more than the recent peak of occupied lanes. A thread opens and closes the spare
lanes, and exists only while there are any. From the first grouped message all lanes stay open, because the broker
assigns a group to one of the consumers that exist at that moment.

Rules: TR-62.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace

from jmsclient.clock import Clock
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.trigger.lane import Lane
from jmsclient.trigger.pipeline.loop import Pipeline
from jmsclient.trigger.state.lane_group import LaneGroup

IDLE_TIMEOUT = 20.0
"""Seconds between checks for unused lanes. Each check stops the on-demand lanes that were not needed since the previous check."""
CLOSE_INTERVAL = 0.1
"""Seconds between checks whether a stopping lane has ended."""

OpenLane = Callable[[int, LaneGroup], Lane]
"""Opens the lane with this number, without starting it."""


class LanePool:
    """Opens and closes the lanes of one destination, at most one per entry in `lane_numbers`. Thread-safe.

    If the first lane's plan gives it a `pool_role`, the pool is elastic and only that lane is permanent. The others, called spare
    lanes, open and close as the load changes. Otherwise all lanes are permanent.
    """

    def __init__(self, trigger: str, lane_numbers: Sequence[int], open_lane: OpenLane, group: LaneGroup, clock: Clock) -> None:
        self._trigger = trigger
        self._lane_numbers = lane_numbers
        self._open_lane = open_lane
        self._group = replace(group, occupied=self._record_load, retry_standstills=[])
        self._clock = clock
        self._is_elastic = False
        self._wakeup = clock.wakeup()
        self._lock = threading.RLock()  # guards the fields below; re-entrant for signal handlers
        self._lanes: dict[int, Lane] = {}  # the dictionary is replaced instead of modified, so that it can be read without the lock
        self._stopping: set[int] = set()
        self._closed_buffers: Counter[str] = Counter()
        self._thread: threading.Thread | None = None
        self._peak = 0
        """The highest number of lanes that had a message at the same time, since the last check for unused lanes."""
        self._is_suspended = group.begins_suspended_by is not None or group.begins_exhausted is not None
        self._is_frozen = False

    @property
    def lanes(self) -> tuple[Lane, ...]:
        """The open lanes, the permanent ones first."""
        return tuple(self._lanes.values())

    @property
    def is_running(self) -> bool:
        """Whether the pipeline of each permanent lane runs."""
        return all(lane.pipeline.alive for lane in self.lanes[: 1 if self._is_elastic else None])

    @property
    def buffer(self) -> Counter[str]:
        """The fields of `BufferCounters`, summed over the open and the closed lanes."""
        with self._lock:
            total, lanes = self._closed_buffers.copy(), self.lanes
        for lane in lanes:
            total.update(asdict(lane.buffer))
        return total

    def open(self) -> None:
        """Open and start the permanent lanes. If the transport raises, the caller must close those already in `lanes`."""
        for number in self._lane_numbers:
            lane = self._open_lane(number, self._group)
            self._is_elastic = lane.plan.pool_role == "first"
            self._lanes = {**self._lanes, number: lane}
            lane.start()
            if self._is_elastic:
                self._record_load()  # the broker may need all consumers before it dispatches
                break

    def set_suspended(self, is_suspended: bool, request: Callable[[Pipeline], None]) -> None:
        """Suspend or resume each pipeline with `request`.

        No lane is added during a suspension, because it would miss the request.
        """
        with self._lock:
            self._is_suspended = is_suspended
            self._request_all(request)
            if not is_suspended:
                self._request_all(lambda pipeline: pipeline.post(self._record_load))

    def _request_all(self, request: Callable[[Pipeline], None]) -> None:
        for lane in self.lanes:
            request(lane.pipeline)

    def freeze(self) -> None:
        """Stop adding and removing lanes, so that the caller can stop all of them. Safe in a signal handler."""
        with self._lock:
            self._is_frozen = True
        self._wakeup.wake()

    def _record_load(self) -> None:
        """Update the peak load, and open another lane if one is needed."""
        if not self._is_elastic or self._peak == len(self._lanes) == len(self._lane_numbers):
            return
        occupied = self._count_occupied()
        with self._lock:
            self._peak = max(self._peak, occupied)
            if not self._needs_lane():
                return
            if self._thread is None:
                thread = threading.Thread(target=self._run, name=f"jmsclient-{self._trigger}-lanes", daemon=True)
                with suppress(RuntimeError):  # if the system refuses another thread, the open lanes do the work
                    thread.start()
                    self._thread = thread
        self._wakeup.wake()

    def _count_occupied(self) -> int:
        """Count the lanes that have a message. With message groups, every possible lane counts."""
        if self.lanes[0].keeps_groups:
            return len(self._lane_numbers)
        return sum(lane.pipeline.is_occupied for lane in self.lanes)

    def _needs_lane(self) -> bool:
        if self._is_frozen or self._is_suspended or self._group.suspended.oldest is not None:
            return False
        return len(self._lanes) < len(self._lane_numbers) and len(self._lanes) - len(self._stopping) <= self._peak

    def _run(self) -> None:
        check_at = self._clock.monotonic() + IDLE_TIMEOUT
        may_add = True
        while True:
            if self._clock.monotonic() >= check_at:
                with self._lock:
                    self._stop_surplus()
                check_at = self._clock.monotonic() + IDLE_TIMEOUT
                may_add = True
            self._remove_ended()
            with self._lock:
                needs_lane = self._needs_lane()
                if self._is_frozen or (len(self._lanes) == 1 and not needs_lane):
                    self._thread = None
                    return
            if needs_lane and may_add:
                may_add = self._add()
            else:
                self._wakeup.wait(CLOSE_INTERVAL if self._stopping else self._clock.remaining(check_at))

    def _add(self) -> bool:
        """Open and start an additional lane. Return False if that failed."""
        number = next(number for number in self._lane_numbers if number not in self._lanes)
        try:
            lane = self._open_lane(number, self._group.for_later_lane())
            with self._lock:
                if self._needs_lane():
                    lane.start()
                    self._lanes = {**self._lanes, number: lane}
                    self._peak = max(self._peak, self._count_occupied())
                    return True
            lane.discard()
        except (JmsClientError, RuntimeError) as error:  # RuntimeError: the system refused another thread
            if not self._is_frozen:
                text = (
                    f"trigger {display_name(self._trigger)!r} cannot add a handler to its {len(self._lanes)}, "
                    f"and tries again later: {error}"
                )
                emit("trigger", "concurrency_limited", text, level=logging.WARNING, trigger=self._trigger)
            return False
        return True

    def _stop_surplus(self) -> None:
        """Stop the idle on-demand lanes that exceed the recent peak load, and reset the peak. Requires the lock."""
        spare = [number for number in tuple(self._lanes)[1:] if number not in self._stopping]
        idle = [number for number in reversed(spare) if self._lanes[number].pipeline.is_idle]
        for number in idle[: 0 if self._is_frozen else max(0, len(spare) - self._peak)]:
            self._stopping.add(number)
            self._lanes[number].pipeline.stop(None)  # a message that arrives meanwhile still runs
        self._peak = self._count_occupied()

    def _remove_ended(self) -> None:
        for number in tuple(self._stopping):
            others = self._lanes.copy()  # only this thread changes `_lanes` now
            lane = others.pop(number)
            with self._lock:
                if self._is_frozen or lane.pipeline.alive or lane.error is not None:
                    continue
                self._stopping.remove(number)
                self._lanes = others
                self._closed_buffers.update(asdict(lane.buffer))
            lane.retire()
