"""The collaborators that the parts of one pipeline share."""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.buffer.intake import Intake
from jmsclient.clock import Clock
from jmsclient.destination import ReadAheadClosePolicy
from jmsclient.history.trigger_records import TriggerRecord
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.reruns.scope import RerunScope
from jmsclient.trigger.reruns.watch import RerunWatch
from jmsclient.trigger.state.counters import Counters
from jmsclient.trigger.state.demand import Demand
from jmsclient.trigger.state.history_client import HistoryClient, HistoryCommands
from jmsclient.trigger.state.message_log import LogThrottle, MessageLog
from jmsclient.trigger.state.rate_limiter import RateLimiter
from jmsclient.trigger.state.shared_history_calls import SharedHistoryCalls
from jmsclient.trigger.state.stop import Stop
from jmsclient.trigger.state.stuck_calls import StuckCalls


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
    stop: Stop
    record: TriggerRecord | None = None
    """What the history has recorded about the trigger. A worker provides it for each trigger with a history."""
    reruns: RerunWatch | None = None
    """The trigger's watch, if the worker runs its parked messages again by itself."""
    expands_lists: bool = False
    """Whether the broker copies a message for `a,b` to both queues. On other brokers, that is the name of one queue."""

    @property
    def discards_at_stop(self) -> bool:
        """Whether the lane reads ahead under DELIVER_CURRENT."""
        policy = self.declaration.destination.read_ahead_close_policy
        return self.intake.take_on_arrival and policy is ReadAheadClosePolicy.DELIVER_CURRENT

    @property
    def keeps_lines(self) -> bool:
        """Whether a parked step holds the later messages of its order key (TR-88)."""
        return self.reruns is not None and self.reruns.scope is RerunScope.IN_LINE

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
        reruns: RerunWatch | None = None,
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
            stop=Stop(),
            record=record,
            reruns=reruns,
            expands_lists=expands_lists,
        )
