"""Decides how many messages a lane may hold, from its settings, its pace and its waiting messages. Pure.

Rules: IF-17, IF-46, RA-9, TR-57, TR-67.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, islice

from jmsclient.destination import ReadAheadClosePolicy
from jmsclient.transport.capabilities import Capabilities
from jmsclient.trigger.declaration.spec import Declaration

PACING_PERIOD = 1.0
"""The length in seconds of the period over which throughput is measured. The buffer holds about one period's messages."""
REFILL_FRACTION = 0.75
"""The fraction of its paced size to which read ahead lets the buffer fall, so that one request fetches many messages."""
MAX_BLOCKED_WORK = 5.0
"""The seconds of work that paced read ahead may buffer in search of a free `order_by` key, if all of it has to run in sequence."""
ASSUMED_CALL_DURATION = 0.25
ORDERED_FACTOR = 4
"""Enlarges the window with `order_by`, because messages that wait behind another with the same key keep no handler busy."""
MAX_EXEMPT_RETRIES = 20
"""The number of messages that may wait for a retry outside the default window. In an outage, each of them uses up its retries."""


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

    def window(self, waiting: int, *, receives_ahead: bool) -> int:
        """Return the window, given the number of messages that wait and so need no handler."""
        return self.limit if receives_ahead else min(self.limit, self.minimum + waiting)


@dataclass(frozen=True, kw_only=True, slots=True)
class BufferSizing:
    """The size of one lane's buffer. In each method, `rate` is the rate limit per second, or None."""

    window: int
    """The limit on requested, buffered and running messages. The pace never changes it."""
    is_paced: bool
    batch: int
    limits_search: bool
    """Whether the search for a free key is limited, because a stop has to run the buffer."""
    allowance: int | None
    """The number of waiting messages that do not count against the window, or None if the lane has no `RetryAllowance`."""
    max_deferred: int

    def paced(self, pace: int, idle_slots: int, rate: float | None, remaining: int = 0) -> int:
        """Return how many messages to prefetch if the handlers start `pace` per period, and `idle_slots` have no message.

        A lane that requests in bulk passes the number of `remaining` messages, and gets no more while those nearly suffice.
        """
        limit = max(self.batch, pace)
        target = (limit if rate is None else min(limit, int(rate * PACING_PERIOD))) + idle_slots
        if limit < self.window and target * REFILL_FRACTION < remaining < target:
            return remaining
        return target

    def searching(self, buffered: int, idle_slots: int, durations: Sequence[float]) -> int:
        """Return how many messages to prefetch if all buffered ones have busy keys. `durations` are those of the calls so far."""
        wanted = buffered + idle_slots
        if not self.limits_search:
            return wanted
        recent = list(islice(reversed(durations), 20)) or [ASSUMED_CALL_DURATION]
        seconds = sum(recent) / len(recent)
        if wanted * seconds <= MAX_BLOCKED_WORK:
            return wanted
        return int(MAX_BLOCKED_WORK / seconds)

    def exempt(self, sizes: Iterable[int], max_bytes: int) -> int:
        """Return how many waiting messages with these sizes fit into the allowance."""
        return sum(total <= max_bytes for total in accumulate(islice(sizes, self.allowance or 0)))


def size_buffer(
    declaration: Declaration,
    number: int,
    capabilities: Capabilities,
    sessions: SessionPlan | None,
    *,
    read_ahead: int,
    has_default_window: bool,
    is_stored: bool,
) -> BufferSizing:
    """Return the sizing of a lane. `read_ahead` is its limit or 0, and `is_stored` is whether a backlog can wait in the broker."""
    window, lanes, allowance = declaration.window, declaration.parallel_lanes, None
    discards = declaration.destination.read_ahead_close_policy is ReadAheadClosePolicy.DELIVER_CURRENT
    if read_ahead:
        is_paced = not discards and is_stored and declaration.destination not in declaration.fixed_read_ahead
    else:
        is_paced = declaration.prefetch is None or (sessions is not None and sessions.may_receive_ahead)
        if declaration.durable and has_default_window and not declaration.serial:
            allowance = len(range(number % lanes, MAX_EXEMPT_RETRIES, lanes))
            if capabilities.max_unsettled is not None:
                allowance = min(allowance, capabilities.max_unsettled - window)
    return BufferSizing(
        window=read_ahead or window,
        is_paced=is_paced or declaration.rate_limit is not None,
        batch=declaration.batch,
        limits_search=read_ahead > 0 and is_paced and not discards,
        allowance=allowance,
        max_deferred=max(1, window // 2) if capabilities.prefetch_by_default else max(window, read_ahead),
    )


def plan_sessions(declaration: Declaration, max_unsettled: int | None, *, is_shareable: bool, broker_orders: bool) -> SessionPlan:
    """`is_shareable` is whether the source allows several consumers, as a queue or a shared durable subscription does."""
    if broker_orders:
        declaration = replace(declaration, order_by=None)
    has_history, is_keyed = declaration.history is not None, declaration.order_key is not None
    needed = declaration.prefetch or declaration.capacity * (ORDERED_FACTOR if is_keyed else 1)
    largest = declaration.window if has_history and not declaration.serial else needed
    limit = min(largest, max_unsettled or largest)
    is_parallel = is_shareable and declaration.concurrency > 1 and not is_keyed
    may_share = declaration.durable and declaration.on_error != "redeliver"
    return SessionPlan(
        minimum=min(needed, limit),
        limit=limit,
        concurrency=declaration.capacity if is_parallel else 1,
        may_receive_ahead=is_parallel and declaration.durable and declaration.batch == 1 and needed < limit,
        may_share=may_share and not declaration.serial,
        may_group=may_share and is_shareable and declaration.batch > 1,
    )
