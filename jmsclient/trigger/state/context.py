"""The collaborators that the parts of one pipeline share."""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.buffer.intake import Intake, is_non_persistent
from jmsclient.clock import Clock
from jmsclient.destination import ReadAheadClosePolicy
from jmsclient.history.trigger_records import TriggerRecord
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.counters import Counters
from jmsclient.trigger.state.demand import Demand
from jmsclient.trigger.state.history_client import HistoryClient, HistoryCommands
from jmsclient.trigger.state.message_log import LogThrottle, MessageLog
from jmsclient.trigger.state.rate_limiter import RateLimiter
from jmsclient.trigger.state.shared_history_calls import SharedHistoryCalls
from jmsclient.trigger.state.stuck_calls import StuckCalls
from jmsclient.trigger.state.work_item import WorkItem


@dataclass(slots=True)
class StopFlags:
    """How far a lane's stop has come. Only `Shutdown` sets `stopping`, `detached` and `discarding`."""

    stopping: bool = False
    """Whether the trigger is stopping, and so starts no new messages."""
    winds_down: bool = False
    """Whether a stop has begun with a `WindDown`."""
    detached: bool = False
    """Whether the receiver is closed and all messages are released. Running handlers then only record their results (TR-61)."""
    skips_retries: bool = False
    """Whether failures have suspended the stopping trigger, or would have. Taken messages then get one attempt each."""
    discarding: bool = False
    """Whether a lane that reads ahead under DELIVER_CURRENT was asked to stop. The thread that asks sets this at once."""

    def discards(self, item: WorkItem) -> bool:
        """Return whether no further call may start for the message (RA-16)."""
        return self.discarding and item.parked is None and is_non_persistent(item.arrival)


@dataclass(frozen=True, slots=True)
class TriggerContext:
    """A lane's settings and services, fixed for its lifetime. `history` is None without duplicate detection."""

    declaration: Declaration
    clock: Clock
    counters: Counters
    history: HistoryClient | None
    commands: HistoryCommands
    rate_limiter: RateLimiter | None
    stuck_calls: StuckCalls
    intake: Intake
    demand: Demand
    log: MessageLog
    stop_flags: StopFlags
    record: TriggerRecord | None = None
    """What the history has recorded about the trigger. A worker provides it for each trigger with a history."""
    expands_lists: bool = False
    """Whether the broker copies a message for `a,b` to both queues. On other brokers, that is the name of one queue."""

    @property
    def discards_at_stop(self) -> bool:
        """Whether the lane reads ahead under DELIVER_CURRENT."""
        policy = self.declaration.destination.read_ahead_close_policy
        return self.intake.take_on_arrival and policy is ReadAheadClosePolicy.DELIVER_CURRENT

    @classmethod
    def create(
        cls,
        declaration: Declaration,
        clock: Clock,
        counters: Counters,
        intake: Intake,
        *,
        worker: str,
        rate_limiter: RateLimiter | None,
        stuck_calls: StuckCalls,
        shared_calls: SharedHistoryCalls | None = None,
        log_throttle: LogThrottle | None = None,
        record: TriggerRecord | None = None,
        expands_lists: bool = False,
    ) -> TriggerContext:
        """Create a context with its own history client. `worker` is the owner recorded in claims."""
        return cls(
            declaration=declaration,
            clock=clock,
            counters=counters,
            history=None if declaration.history is None else HistoryClient(declaration.history, clock, shared_calls),
            commands=HistoryCommands(declaration, worker),
            rate_limiter=rate_limiter,
            stuck_calls=stuck_calls,
            intake=intake,
            demand=Demand(declaration.name, clock, intake),
            log=MessageLog(declaration, clock, log_throttle),
            stop_flags=StopFlags(),
            record=record,
            expands_lists=expands_lists,
        )
