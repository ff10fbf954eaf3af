"""The state that a trigger's lanes share, and their callbacks to the trigger. Thread-safe."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from jmsclient.concurrency.standstill import Standstill
from jmsclient.history.tokens import token_factory
from jmsclient.trigger.reruns.watch import RerunWatch
from jmsclient.trigger.state.failure_streak import FailureStreak
from jmsclient.trigger.state.hold import Hold
from jmsclient.trigger.state.message_log import LogThrottle
from jmsclient.trigger.state.rate_limiter import RateLimiter
from jmsclient.trigger.state.shared_history_calls import SharedHistoryCalls
from jmsclient.trigger.state.stuck_calls import StuckCalls
from jmsclient.trigger.state.trial import Trial
from jmsclient.trigger.state.work_item import WorkItem

Key = tuple[str | None, str | None]
"""A message's history id and the source of that id."""


class DuplicateWaiters:
    """Notifies deferred duplicates when the running delivery of their message leaves any lane of the trigger. Thread-safe.

    Two lanes can race. The lane with the original first removes the message and then checks for callbacks. The duplicate's lane
    first registers its callback and then checks whether the original is still running. At least one lane therefore sees the other's
    change, and no duplicate misses the notification.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards changes to `callbacks` and `_lanes`; never held during a callback
        self.callbacks: dict[Key, list[Callable[[Key], None]]] = {}
        """The callbacks by message key. Public, so that the check for each message needs no method call."""
        self._token_prefix, self.new_token = token_factory()
        self._lanes: list[tuple[dict[int, WorkItem], dict[str, WorkItem]]] = []

    def add_lane(self, running: dict[int, WorkItem], claiming: dict[str, WorkItem]) -> None:
        """Register a lane's running messages, and its pending claims by token.

        Each of the lane's messages must be in `running` or `claiming` from before its claim is sent until it leaves the lane.
        """
        with self._lock:
            self._lanes = [*self._lanes, (running, claiming)]

    def remove_lane(self, running: dict[int, WorkItem]) -> None:
        """Unregister a lane that has ended."""
        with self._lock:
            self._lanes = list(filter(lambda lane: lane[0] is not running, self._lanes))

    def all_items(self) -> list[WorkItem]:
        """Return the messages that any lane is claiming or running."""
        return [item for running, claiming in self._lanes for item in (*claiming.copy().values(), *running.copy().values())]

    def has_issued(self, token: str) -> bool:
        """Return whether this trigger issued the claim token."""
        return token.startswith(self._token_prefix)

    def has_run_ended(self, token: str) -> bool:
        """Return whether this trigger issued the claim token, and the message with that token has left all of its lanes."""
        if not self.has_issued(token):
            return False
        for running, claiming in self._lanes:
            # Iterate over a copy, which is made atomically, because the lane may change `running`.
            if token in claiming or any(item.token == token for item in running.copy().values()):
                return False
        return True

    def add(self, key: Key, callback: Callable[[Key], None]) -> None:
        with self._lock:
            self.callbacks.setdefault(key, []).append(callback)

    def remove(self, key: Key, callback: Callable[[Key], None]) -> None:
        """Unregister a callback, if it has not been called yet."""
        with self._lock:
            waiting = self.callbacks.get(key, [])
            if callback in waiting:
                waiting.remove(callback)
            if not waiting:
                self.callbacks.pop(key, None)

    def notify(self, key: Key) -> None:
        """Call and remove the callbacks that wait for the message with this key."""
        with self._lock:
            waiting = self.callbacks.pop(key, ())
        for callback in waiting:
            callback(key)


class LaneReasons:
    """Collects the suspension or outage reasons of a trigger's lanes, so that each change is reported once. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards `_reasons`
        self._reasons: list[tuple[str, object]] = []

    @property
    def oldest(self) -> str | None:
        return next((reason for reason, _ in self._reasons), None)

    def __contains__(self, reason: object) -> bool:
        return reason in dict(self._reasons)

    def begin(self, reason: str, lane: object) -> bool:
        """Record that a lane is suspended or in an outage for `reason`. Return whether it is the first lane with this reason."""
        with self._lock:
            is_first = all(existing != reason for existing, _ in self._reasons)
            self._reasons.append((reason, lane))
            return is_first

    def end(self, reason: str, lane: object) -> bool:
        """Record that `reason` no longer applies to the lane. Return whether all lanes are now free of suspension or outage
        reasons.
        """
        with self._lock:
            self._reasons.remove((reason, lane))
            return not self._reasons

    def forget(self, lane: object) -> None:
        """Remove the suspension or outage reasons of a lane that has ended."""
        with self._lock:
            self._reasons = list(filter(lambda entry: entry[1] is not lane, self._reasons))


@dataclass(frozen=True, kw_only=True, slots=True)
class LaneGroup:
    """The state that all lanes of a trigger share, and their callbacks to the trigger.

    Attributes:
        failed: Called when a pipeline ends unexpectedly.
        retries_exhausted: Called with a reason when a message's retries are exhausted, or `suspend_after` is reached.
        recovered: Called when the monitor returns True.
        on_set_complete: Called when a join set may be complete.
        occupied: Called when a lane that holds one message at a time has a message.
    """

    failed: Callable[[], None]
    retries_exhausted: Callable[[str], None]
    recovered: Callable[[], None]
    on_set_complete: Callable[[], None]
    occupied: Callable[[], None] = lambda: None
    begins_suspended_by: str | None = None
    """The actor that suspended the trigger before it started, or None. The lanes of such a trigger request no messages."""
    begins_exhausted: str | None = None
    """The reason for which the lanes start suspended, if failures had suspended the lanes or the worker that they replace."""
    begins_without_history: bool = False
    """Whether the lanes start suspended, because they need a history that was unavailable at the worker's start."""
    suspended: LaneReasons = field(default_factory=LaneReasons)
    outages: LaneReasons = field(default_factory=LaneReasons)
    history_standstills: dict[object, Standstill] = field(default_factory=dict)
    """The cause and duration of each lane's current wait for the history. A lane changes only its own entry."""
    retry_standstills: list[Callable[[], Standstill | None]] = field(default_factory=list)
    """A query for each lane of one destination. See `FlowControl.standstill`."""
    duplicate_waiters: DuplicateWaiters = field(default_factory=DuplicateWaiters)
    failure_streak: FailureStreak = field(default_factory=FailureStreak)
    monitor_gave_up: threading.Event = field(default_factory=threading.Event)
    """Set while the monitor has used up its `monitor_tries` for the current suspension."""
    paused_counts: dict[str | None, int] = field(default_factory=dict)
    has_found_order_key: threading.Event = field(default_factory=threading.Event)
    overlap_warning: threading.Lock = field(default_factory=threading.Lock)
    """The lane that warns of overlapping message groups acquires this lock and keeps it, so that the trigger warns once."""
    log_throttle: LogThrottle = field(default_factory=LogThrottle)
    history_calls: SharedHistoryCalls | None = None
    hold: Hold | None = None
    reruns: RerunWatch | None = None
    trial: Trial = field(default_factory=Trial)
    rate_limiter: RateLimiter | None = None
    stuck_calls: StuckCalls = field(default_factory=StuckCalls)

    def for_later_lane(self) -> LaneGroup:
        """Return the group for a lane that is added to a running trigger, and so does not start suspended."""
        return replace(self, begins_suspended_by=None, begins_exhausted=None, begins_without_history=False)
