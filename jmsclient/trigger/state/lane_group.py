"""The state that a trigger's lanes share, and their callbacks to the trigger. Thread-safe."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from jmsclient.concurrency.standstill import Standstill
from jmsclient.history.contract import token_factory
from jmsclient.trigger.state.rate_limiter import RateLimiter
from jmsclient.trigger.state.stuck_calls import StuckCalls
from jmsclient.trigger.state.work_item import WorkItem

Key = tuple[str | None, str | None]
"""An id and where it came from."""


class CopyWaiters:
    """Knows of which messages copies wait, by id, and who is to be told when such a message has left the trigger. Thread-safe.

    A message leaves its lane before that looks whom to tell, and whoever has a copy asks to be told before looking whether the
    message is still here: so one of the two sees the other.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards changes to `told` and `_lanes`; held for that only
        self.callbacks: dict[Key, list[Callable[[Key], None]]] = {}
        """Who is to be told, by id; looked at once a message, so without a call."""
        self._token_prefix, self.new_token = token_factory()
        self._lanes: list[tuple[dict[int, WorkItem], dict[str, WorkItem]]] = []

    def add_lane(self, running: dict[int, WorkItem], claiming: dict[str, WorkItem]) -> None:
        """A lane takes part. Each of its messages is in one of these from before its claim is sent until it leaves (in the
        second by token)."""
        with self._lock:
            self._lanes = [*self._lanes, (running, claiming)]

    def remove_lane(self, running: dict[int, WorkItem]) -> None:
        """Undo `join` for a lane that has ended."""
        with self._lock:
            self._lanes = list(filter(lambda lane: lane[0] is not running, self._lanes))

    def has_run_ended(self, token: str) -> bool:
        """The message that was claimed with this token was in one of the lanes, and is not any more."""
        if not token.startswith(self._token_prefix):
            return False
        for running, claiming in self._lanes:
            if token in claiming or any(item.token == token for item in running.copy().values()):  # a copy is one step
                return False
        return True

    def add(self, key: Key, callback: Callable[[Key], None]) -> None:
        with self._lock:
            self.callbacks.setdefault(key, []).append(callback)

    def remove(self, key: Key, callback: Callable[[Key], None]) -> None:
        """Tell `callback` no longer, if that has not happened yet."""
        with self._lock:
            waiting = self.callbacks.get(key, [])
            if callback in waiting:
                waiting.remove(callback)
            if not waiting:
                self.callbacks.pop(key, None)

    def notify(self, key: Key) -> None:
        """A message with this id has left: tell whoever waits for that."""
        with self._lock:
            waiting = self.callbacks.pop(key, ())
        for callback in waiting:
            callback(key)


class LaneReasons:
    """Reasons of all lanes of one trigger, so that each change is told once. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards the list; held for that only
        self._reasons: list[tuple[str, object]] = []

    @property
    def oldest(self) -> str | None:
        return next((reason for reason, _ in self._reasons), None)

    def __contains__(self, reason: object) -> bool:
        return reason in dict(self._reasons)

    def begin(self, reason: str, lane: object) -> bool:
        """True: it is the first lane with this reason."""
        with self._lock:
            first = all(known != reason for known, _ in self._reasons)
            self._reasons.append((reason, lane))
            return first

    def end(self, reason: str, lane: object) -> bool:
        """True: it was the last lane with any."""
        with self._lock:
            self._reasons.remove((reason, lane))
            return not self._reasons

    def forget(self, lane: object) -> None:
        """Drop the reasons of a lane that has ended."""
        with self._lock:
            self._reasons = list(filter(lambda entry: entry[1] is not lane, self._reasons))


@dataclass(frozen=True, kw_only=True, slots=True)
class LaneGroup:
    """The suspensions, history outages and awaited messages of all lanes of a trigger.

    Callbacks: `failed` (a pipeline ended unexpectedly), `retries_exhausted` (retries are exhausted, with a reason), `recovered` (the
    monitor returned True), `set_completed` (a join set may be complete) and `occupied` (a lane that holds one message at a time
    has one).
    """

    failed: Callable[[], None]
    retries_exhausted: Callable[[str], None]
    recovered: Callable[[], None]
    set_completed: Callable[[], None]
    occupied: Callable[[], None] = lambda: None
    begins_suspended_by: str | None = None
    """Who has suspended the trigger before it began, so that its lanes ask for no message at all."""
    begins_exhausted: bool = False
    """Retries were used up in the lanes that these replace, so these ask for no message either."""
    suspended: LaneReasons = field(default_factory=LaneReasons)
    outages: LaneReasons = field(default_factory=LaneReasons)
    history_standstills: dict[object, Standstill] = field(default_factory=dict)
    """Since when and why each lane cannot use the history. A lane changes only its own item."""
    copy_waiters: CopyWaiters = field(default_factory=CopyWaiters)
    rate_limiter: RateLimiter | None = None
    stuck_calls: StuckCalls = field(default_factory=StuckCalls)
