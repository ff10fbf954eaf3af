"""Decides how many messages a lane may hold, from its settings, its pace and its waiting messages. Pure.

Rules: IF-17, IF-46, RA-9, TR-57, TR-67.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, islice

from jmsclient.destination import ReadAheadClosePolicy
from jmsclient.transport.capabilities import Capabilities
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.history_status import HistoryStatus
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

PACING_PERIOD = 1.0
"""The length in seconds of the period over which throughput is measured. The buffer holds about one period's messages."""
REFILL_FRACTION = 0.75
"""The fraction of its paced size to which read ahead lets the buffer fall, so that one request fetches many messages."""
MAX_BLOCKED_WORK = 5.0
"""The seconds of work that paced read ahead may buffer in search of a free `order_by` key, for each key and each handler."""
MAX_UNMEASURED = 20
"""The number of messages that this search may buffer in total until a call has shown how long they take."""
RECENT_CALLS = 20
"""The number of calls from whose mean duration this search estimates the buffered work."""
SEARCH_GROWTH = 0.25
"""The fraction by which read ahead enlarges the buffer in each step of this search, to save round trips."""
MIN_DISCARDABLE = 10
"""The smallest paced buffer under DELIVER_CURRENT, where a stop does not have to run it."""
ORDERED_FACTOR = 4
"""Enlarges the window with `order_by`, because messages that wait behind another with the same key keep no handler busy."""
MAX_EXEMPT = 20
"""The number of messages that may wait outside the default window, for a retry or for a running copy."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionPlan:
    """The bounds of a `SessionWindow`, on a Java client where each message takes a JMS session."""

    minimum: int
    limit: int
    """The most messages that the lane ever holds."""
    concurrency: int
    """The value for `ReceiverSpec.concurrency`."""
    may_receive_ahead: bool
    may_share: bool
    """Whether the history makes it safe for messages to share a session and a commit."""
    may_group: bool
    """Whether the messages of a batch may share a session and a commit."""


class BufferSizing:
    """The size of one lane's buffer. `read_ahead` is its limit or 0. In each method, `rate` is the rate limit per second."""

    def __init__(
        self,
        declaration: Declaration,
        number: int,
        capabilities: Capabilities,
        sessions: SessionPlan | None,
        read_ahead: int,
        *,
        is_fixed: bool,
    ) -> None:
        """`is_fixed` is whether a setting, the transaction or a non-durable subscription dictates the size."""
        reads_ahead = read_ahead > 0
        self._reads_ahead = reads_ahead
        self._batch = declaration.batch
        self._concurrency = declaration.concurrency
        self.window = read_ahead or declaration.window
        """The limit on requested, buffered and running messages. The pace never changes it."""
        self.is_paced = _is_paced(declaration, sessions, reads_ahead=reads_ahead, is_fixed=is_fixed)
        if capabilities.prefetch_by_default:
            self.max_deferred = max(1, declaration.window // 2)
        else:
            self.max_deferred = max(declaration.window, read_ahead)
        self.allowance = None if reads_ahead or is_fixed else _allowance(declaration, number, capabilities.max_unsettled)
        """The number of waiting messages that do not count against the window, or None if the lane has no allowance."""
        stop_discards = declaration.destination.read_ahead_close_policy is ReadAheadClosePolicy.DELIVER_CURRENT
        self._floor = MIN_DISCARDABLE if reads_ahead and stop_discards else 0
        stop_runs_buffer = reads_ahead and not stop_discards
        self._limits_search = stop_runs_buffer and not is_fixed

    def paced(self, pace: int, idle_slots: int, rate: float | None, remaining: int = 0) -> int:
        """Return how many messages to prefetch if the handlers start `pace` per period, and `idle_slots` have no message.

        A lane that requests in bulk passes the number of `remaining` messages, and gets no more while those nearly suffice.
        """
        per_period = max(self._batch, pace)
        reserve = max(self._floor, per_period) if rate is None else min(per_period, int(rate * PACING_PERIOD))
        target = reserve + idle_slots
        nearly_suffices = target * REFILL_FRACTION < remaining < target
        if nearly_suffices and per_period < self.window:
            return max(self._floor, remaining)
        return target

    def searching(
        self, buffered: int, keys: Iterable[object], idle_slots: int, durations: Sequence[float], rate: float | None, *, pace: int
    ) -> int:
        """Return how many messages to prefetch if all buffered ones have busy `keys`. `durations` are those of recent calls."""
        growth = int(buffered * SEARCH_GROWTH) if self._reads_ahead and rate is None else 0
        wanted = buffered + max(idle_slots, growth)
        if not self._limits_search:
            return wanted
        if rate is not None:
            wanted = min(wanted, int(rate * MAX_BLOCKED_WORK))
        if not durations:
            return min(wanted, MAX_UNMEASURED)
        recent = list(islice(reversed(durations), RECENT_CALLS))
        seconds_per_call = sum(recent) / len(recent)
        if wanted * seconds_per_call <= MAX_BLOCKED_WORK:
            return wanted
        calls_in_a_row = int(MAX_BLOCKED_WORK / seconds_per_call)
        # Messages with one key run in a row, and every further message may have the most frequent key.
        room_for_key = calls_in_a_row - max(Counter(keys).values(), default=0)
        return min(wanted, buffered + room_for_key, self._limit_for_handlers(calls_in_a_row, pace))

    def _limit_for_handlers(self, calls_in_a_row: int, pace: int) -> int:
        """Return how many messages all handlers can run within `MAX_BLOCKED_WORK`, in which each makes `calls_in_a_row` calls."""
        calls = calls_in_a_row * self._concurrency
        # A fuller batch may take longer, so a call counts for several messages only as far as the pace confirms it.
        in_batches = min(calls * self._batch, int(pace * MAX_BLOCKED_WORK / PACING_PERIOD))
        return max(calls, in_batches)

    def exempt(self, sizes: Iterable[int], max_bytes: int) -> int:
        """Return how many waiting messages with these sizes fit into the allowance."""
        return sum(total <= max_bytes for total in accumulate(islice(sizes, self.allowance or 0)))


def _is_paced(declaration: Declaration, sessions: SessionPlan | None, *, reads_ahead: bool, is_fixed: bool) -> bool:
    """Return whether the number of prefetched messages follows the handlers' pace, instead of filling the window."""
    if declaration.rate_limit is not None:
        return True
    if reads_ahead:
        return not is_fixed
    return declaration.prefetch is None or (sessions is not None and sessions.may_receive_ahead)


def _allowance(declaration: Declaration, number: int, max_unsettled: int | None) -> int | None:
    """Return the share of `MAX_EXEMPT` for the lane with this number, as far as its receiver can hold more than the window."""
    if declaration.serial or not declaration.durable:
        return None
    share, remainder = divmod(MAX_EXEMPT, declaration.parallel_lanes)
    if number % declaration.parallel_lanes < remainder:
        share += 1
    return share if max_unsettled is None else min(share, max_unsettled - declaration.window)


class SessionWindow:
    """The window of one lane, which follows its history and its waiting messages within the bounds of `plan`.

    A message that is received but not started is redelivered after a crash, and only a history can then tell that it is New. So the
    window exceeds the handlers' capacity only as far as the history makes that safe.
    """

    def __init__(self, plan: SessionPlan, batch: int) -> None:
        self.plan = plan
        self.receives_ahead = False
        self._batch = batch
        self._is_checked = True
        self._was_skipped = False  # whether a message has ever run unchecked, because it had no id or was not persistent
        self._is_cautious = True  # whether the history may have lost entries, according to the last new message's claim (TR-53)

    def group_size(self) -> int:
        """Return how many messages may share a commit. After a rollback, the history must recognise those that have run."""
        return self._batch if self._is_checked else 1

    def may_share(self) -> bool:
        """Return whether the messages of different calls may share a commit, under the same condition."""
        return self.plan.may_share and self._is_checked

    def observe(self, calls: Iterable[WorkItem | ResolverCall]) -> None:
        """Learn from the calls that are about to start whether the history would recognise a redelivery."""
        for item in calls:
            if not isinstance(item, WorkItem):
                continue
            was_seen_before = item.entry is not None or item.retries
            if was_seen_before or item.unrecorded:
                continue
            if item.claimed:
                self._is_cautious = item.history_lost
            else:
                self._was_skipped = True

    def fit(self, history: HistoryStatus, waiting: int) -> int:
        """Return the window, given the number of messages that wait for a retry or a lease and so need no handler."""
        self._is_checked = not (self._was_skipped or history.is_bypassed)
        is_trusted = self._is_checked and history.probe_at is None and not self._is_cautious
        self.receives_ahead = self.plan.may_receive_ahead and is_trusted
        return self.plan.limit if self.receives_ahead else min(self.plan.limit, self.plan.minimum + waiting)


def plan_sessions(declaration: Declaration, max_unsettled: int | None, *, is_shareable: bool, broker_orders: bool) -> SessionPlan:
    """Return the bounds of a lane's window, and how its messages may use sessions.

    `is_shareable` is whether the source allows several consumers, as a queue or a shared durable subscription does.
    `broker_orders` is whether the broker keeps the order of the `order_by` keys among those consumers.
    """
    if broker_orders:
        declaration = replace(declaration, order_by=None)
    minimum, limit = _window_bounds(declaration, max_unsettled)
    receives_in_parallel = is_shareable and declaration.concurrency > 1 and declaration.order_key is None
    has_safe_room = declaration.durable and minimum < limit  # after a crash, the history shows which messages had not started
    may_share_commits = declaration.durable and declaration.on_error != "redeliver"
    return SessionPlan(
        minimum=minimum,
        limit=limit,
        concurrency=declaration.capacity if receives_in_parallel else 1,
        may_receive_ahead=receives_in_parallel and has_safe_room and declaration.batch == 1,
        may_share=may_share_commits and not declaration.serial,
        may_group=may_share_commits and is_shareable and declaration.batch > 1,
    )


def _window_bounds(declaration: Declaration, max_unsettled: int | None) -> tuple[int, int]:
    """Return the smallest and the largest size of a `SessionWindow`."""
    factor = 1 if declaration.order_key is None else ORDERED_FACTOR
    needed = declaration.prefetch or declaration.capacity * factor
    may_grow = declaration.history is not None and not declaration.serial
    limit = declaration.window if may_grow else needed
    if max_unsettled:
        limit = min(limit, max_unsettled)
    return min(needed, limit), limit
