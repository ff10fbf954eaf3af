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


class Awaited:
    """Knows of which messages copies wait, by id, and who is to be told when such a message has left the trigger. Thread-safe.

    A message leaves its lane before that looks whom to tell, and whoever has a copy asks to be told before looking whether the
    message is still here: so one of the two sees the other.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards changes to `told` and `_lanes`; held for that only
        self.told: dict[Key, list[Callable[[Key], None]]] = {}
        """Who is to be told, by id; looked at once a message, so without a call."""
        self._beginning, self.new_token = token_factory()
        self._lanes: list[tuple[dict[int, WorkItem], dict[str, WorkItem]]] = []

    def join(self, running: dict[int, WorkItem], claiming: dict[str, WorkItem]) -> None:
        """A lane takes part. Each of its messages is in one of these from before its claim is sent until it leaves (in the
        second by token)."""
        with self._lock:
            self._lanes = [*self._lanes, (running, claiming)]

    def leave(self, running: dict[int, WorkItem]) -> None:
        """Undo `join` for a lane that has ended."""
        with self._lock:
            self._lanes = list(filter(lambda lane: lane[0] is not running, self._lanes))

    def was_here(self, token: str) -> bool:
        """The message that was claimed with this token was in one of the lanes, and is not any more."""
        if not token.startswith(self._beginning):
            return False
        for running, claiming in self._lanes:
            if token in claiming or any(work.token == token for work in running.copy().values()):  # a copy is one step
                return False
        return True

    def add(self, key: Key, told: Callable[[Key], None]) -> None:
        with self._lock:
            self.told.setdefault(key, []).append(told)

    def remove(self, key: Key, told: Callable[[Key], None]) -> None:
        """Tell `told` no longer, if that has not happened yet."""
        with self._lock:
            waiting = self.told.get(key, [])
            if told in waiting:
                waiting.remove(told)
            if not waiting:
                self.told.pop(key, None)

    def has_left(self, key: Key) -> None:
        """A message with this id has left: tell whoever waits for that."""
        with self._lock:
            waiting = self.told.pop(key, ())
        for told in waiting:
            told(key)


class Reasons:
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
            self._reasons = list(filter(lambda one: one[1] is not lane, self._reasons))


@dataclass(frozen=True, kw_only=True, slots=True)
class LaneGroup:
    """The suspensions, history outages and awaited messages of all lanes of a trigger.

    Callbacks: `failed` (a pipeline ended unexpectedly), `used_up` (retries are exhausted, with a reason), `recovered` (the
    monitor returned True), `set_completed` (a join set may be complete) and `occupied` (a lane that holds one message at a time
    has one).
    """

    failed: Callable[[], None]
    used_up: Callable[[str], None]
    recovered: Callable[[], None]
    set_completed: Callable[[], None]
    occupied: Callable[[], None] = lambda: None
    begins_suspended_by: str | None = None
    """Who has suspended the trigger before it began, so that its lanes ask for no message at all."""
    begins_used_up: bool = False
    """Retries were used up in the lanes that these replace, so these ask for no message either."""
    suspended: Reasons = field(default_factory=Reasons)
    outages: Reasons = field(default_factory=Reasons)
    history_standstills: dict[object, Standstill] = field(default_factory=dict)
    """Since when and why each lane cannot use the history. A lane changes only its own item."""
    awaited: Awaited = field(default_factory=Awaited)
    rate_limiter: RateLimiter | None = None
    stuck_calls: StuckCalls = field(default_factory=StuckCalls)
