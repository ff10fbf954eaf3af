"""Stops a pipeline: waits for handlers during the grace period, releases messages and reports unfinished work.

Any thread may call `ask` and `wait_until_gone`. `report` is for the thread that waits for the stop. The rest requires the
pipeline lock.

Rules: TR-61, TR-66.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from jmsclient.concurrency.event_loops import LAST_MOMENT
from jmsclient.destination import ReadAheadClosePolicy
from jmsclient.errors import JmsClientError, TransactionRolledBackError
from jmsclient.events import emit, emit_messages
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import RELEASE, RETRY, Arrival
from jmsclient.trigger.execution.executor import HandlerExecutor
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.trigger.pipeline.claims import ClaimBatcher
from jmsclient.trigger.pipeline.deferred import Deferred
from jmsclient.trigger.pipeline.policy_runner import PolicyRunner
from jmsclient.trigger.pipeline.sends import PendingSends
from jmsclient.trigger.pipeline.wind_down import WindDown
from jmsclient.trigger.policies.failures import FailurePolicy
from jmsclient.trigger.state.call_record import RETURNED, RUNNING, SENDING, CallPhase, SharedCallRecord
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

GRACE = 30.0
"""Seconds that handlers have when a trigger stops, where nobody said how many."""
CLOSE_TIMEOUT = 5.0
STOPPED_WAITING = "the trigger stopped waiting for the broker before the commit"


@dataclass(frozen=True, kw_only=True, slots=True)
class TriggerReport:
    """What became of a trigger's messages when it stopped. `unfinished` handlers outlasted the grace period: their messages are
    not acknowledged and come back. `cut_short`: the grace period ended before all that was read ahead had run."""

    trigger: str
    finished: int
    released: int
    discarded: int
    unfinished: int
    cut_short: bool = False

    @classmethod
    def of_all(cls, reports: Sequence[TriggerReport]) -> TriggerReport:
        """The sum of those of one trigger."""
        return cls(
            trigger=reports[0].trigger,
            finished=sum(one.finished for one in reports),
            released=sum(one.released for one in reports),
            discarded=sum(one.discarded for one in reports),
            unfinished=sum(one.unfinished for one in reports),
            cut_short=any(one.cut_short for one in reports),
        )


class Shutdown:
    """The graceful stop of one pipeline."""

    def __init__(
        self,
        context: TriggerContext,
        in_flight: InFlight,
        *,
        executor: HandlerExecutor,
        sends: PendingSends,
        claim_batcher: ClaimBatcher,
        deferred: Deferred,
        policy_runner: PolicyRunner,
        failure_policy: FailurePolicy,
        transaction: HandlerTransaction | None,
        wind_down: WindDown,
        capabilities: Callable[[], Capabilities],
    ) -> None:
        self._context = context
        self._in_flight = in_flight
        self._clock = context.clock
        self._declaration = context.declaration
        self._intake = in_flight.intake
        self._executor = executor
        self._sends = sends
        self._claim_batcher = claim_batcher
        self._deferred = deferred
        self._policy_runner = policy_runner
        self._failure_policy = failure_policy
        self._transaction = transaction
        self._wind_down = wind_down
        self._capabilities = capabilities
        self._winds_down = False
        self._asked_at = 0.0
        self.asked = False
        """Somebody wants the trigger to stop; `InFlight.stopping` follows with the next turn, or after the wind-down."""
        self.gone = context.clock.wakeup()
        """Rung when the provider has everything back, though a handler may still run."""
        self._deadline: float | None = None
        self._patient = False
        self._lingers = False
        self._cancelled_at: float | None = None
        self._late: list[Arrival] = []
        self._finished_before = 0
        self._released = 0
        self._discarded = 0
        self._unfinished = 0
        self._cut_short = False

    # -- from any thread --------------------------------------------------------------------------------------------

    def ask(self, deadline: float | None, *, patient: bool = False, lingers: bool = False) -> None:
        """Somebody wants the trigger to stop: see `Pipeline.stop`, and for `lingers` `Pipeline.detach`."""
        self._lingers = lingers
        if not self.asked:
            self._asked_at = self._clock.monotonic()
        if self._deadline is None or (deadline is not None and deadline < self._deadline):
            self._deadline = deadline
        self._patient = patient and (self._patient or not self.asked)
        self.asked = True

    def wait_until_gone(self) -> None:
        """Until the provider has everything back."""
        self.gone.wait()
        self.gone.wake()  # for whoever else waits

    def report(self) -> TriggerReport:
        """What became of it all. Closes the receiver, if that is not done yet."""
        self._close_intake()
        return TriggerReport(
            trigger=self._declaration.name,
            finished=self._in_flight.finished - self._finished_before,
            released=self._released,
            discarded=self._discarded,
            unfinished=len(self._in_flight.running) + self._unfinished,
            cut_short=self._cut_short,
        )

    # -- in the pipeline's turns ------------------------------------------------------------------------------------

    def watch(self) -> None:
        """Begin, once it was asked for: no more demand; kept messages go back uncounted; taken ones are run first under DELIVER_ALL
        (RA-16, TR-67)."""
        in_flight = self._in_flight
        if not self.asked or in_flight.stopping:
            return
        if not self._winds_down:
            self._finished_before = in_flight.finished
            if self._intake.release_counts(self._capabilities()):
                self._winds_down = True
                self._wind_down.begin(self._asked_at, drains=self._capabilities().drain == "yes")
        if (deadline := self._wind_down_deadline()) is not None:
            if self._clock.monotonic() < self._wind_down.ends_at(deadline):
                return
            self._wind_down.end(deadline)
        in_flight.stopping = True
        self._policy_runner.interrupt()
        self._released += len(self._deferred) + in_flight.demand.drain_and_release()
        self._intake.settle(self._deferred.take_all(), RELEASE)
        if self._declaration.destination.read_ahead_close_policy is ReadAheadClosePolicy.DELIVER_CURRENT:
            self._discarded += self._intake.discard_taken()
        elif left := self._intake.buffered_taken:
            self._tell_left(left)

    def _wind_down_deadline(self) -> float | None:
        """Return the end of the grace period during a wind-down, else None."""
        if not self._winds_down or self._in_flight.stopping:
            return None
        return self._asked_at + GRACE if self._deadline is None else self._deadline

    def taken_ahead(self, arrivals: list[Arrival]) -> list[Arrival]:
        """The messages that are still run. The others came although demand was taken back, and go back at the end."""
        self._late += [arrival for arrival in arrivals if not arrival.settled]
        return [arrival for arrival in arrivals if arrival.settled]

    def ended(self) -> bool:
        """Nothing is left to be done, or to be waited for."""
        if not self.asked:
            return False
        in_flight = self._in_flight
        if self._is_late():
            if self._intake.release_counts(self._capabilities()):
                self.watch()  # ends the wind-down, with its warning
            if not self._lingers:
                return self._past_the_grace(self._clock.monotonic())
            self._close_receiver()
        if (
            not in_flight.stopping
            or self._executor.busy
            or in_flight.running
            or self._claim_batcher.waiting
            or self._intake.buffered
        ):
            return False
        return self._context.history is None or not self._context.history.pressing

    def due(self) -> list[float]:
        if self._cancelled_at is not None:
            return [self._cancelled_at + LAST_MOMENT]
        if (deadline := self._wind_down_deadline()) is not None:
            return [self._wind_down.ends_at(deadline)]
        return [self._deadline] if self.asked and self._deadline is not None else []

    def release_cancelled(self, work: WorkItem) -> None:
        """Release a message whose handler or resolver was cancelled at the end of the grace period or by the application."""
        if self.asked:
            self._unfinished += 1
        transaction, phase = self._transaction, work.call.failed_in
        if transaction is not None and (phase is CallPhase.SEND or (phase is CallPhase.HANDLER and transaction.is_disconnected())):
            self._roll_back(work, TransactionRolledBackError(STOPPED_WAITING))
            return
        why = "at the end of the grace period" if self.grace_is_over else "by the application"
        self._in_flight.tell("cancelled", work, logging.WARNING, f"was cancelled {why} and is released to the broker")
        self._in_flight.give_back(work, RETRY)

    def roll_back_waiting_call(self) -> bool:
        """At the end: fail a transacted call that waits for the broker and has not begun its commit. Return whether there is one.

        Its messages are New when they come back, as after any rollback. A handler that is busy with its own work stays In Doubt."""
        if self._transaction is None:
            return False
        waiting = (RETURNED, SENDING, RUNNING) if self._transaction.waits() else (RETURNED, SENDING)
        works = [work for work in self._in_flight.running.values() if work.call.state in waiting]
        error = TransactionRolledBackError(STOPPED_WAITING)
        call = works[0].call if works else None  # a transacted lane has one at a time
        if not isinstance(call, SharedCallRecord) or not call.fail_before_commit(error):
            return False
        self._unfinished += len(works)
        for work in works:
            self._roll_back(work, error)
        return True

    def _roll_back(self, work: WorkItem, error: TransactionRolledBackError) -> None:
        self._policy_runner.begin(work, self._failure_policy.handler_failed(work, error))

    def give_back_all(self, ready: Iterable[WorkItem | ResolverCall]) -> None:
        """The last word on every delivery this pipeline still has, whatever ended it (TR-66). Those that still run are left to
        the close of the receiver, which counts them."""
        try:
            self._in_flight.settle()
            taken = self._taken_here()  # before the others are settled, too
            unstarted = [work.arrival for work in self._claim_batcher.waiting.values()]
            unstarted += [one.work.arrival if isinstance(one, ResolverCall) else one.arrival for one in ready]
            unstarted += self._deferred.take_all() + self._late
            if unstarted:
                self._intake.settle(unstarted, RELEASE)
            if taken:
                address = self._declaration.destination.address
                text = f"of {address} discarded (read ahead, and not handled when the worker stopped)"
                emit_messages("trigger", "discarded", text, [one.content.message_id for one in taken], destination=address)
        except JmsClientError as error:
            emit("trigger", "give_back_failed", f"trigger {self._declaration.name!r}: {error}", level=logging.ERROR)

    # -- the grace --------------------------------------------------------------------------------------------------

    @property
    def grace_is_over(self) -> bool:
        """Whether turns are only taken to collect the handlers that have ended, so that no other may begin."""
        return self._cancelled_at is not None

    def _is_late(self) -> bool:
        """The grace is over. One that nobody gave begins anew while there are messages that were taken ahead."""
        now = self._clock.monotonic()
        if self._deadline is None or now < self._deadline:
            return False
        if self._patient and (self._intake.buffered_taken or self._taken_here()):
            self._deadline = now + GRACE
            return False
        return True

    def _taken_here(self) -> list[Arrival]:
        """Messages that were taken ahead, so that the provider has them no more, and that are neither in the buffer nor done."""
        if self._declaration.transacted:  # nothing is taken ahead there: what is settled belongs to a transaction
            return []
        works = (*self._claim_batcher.waiting.values(), *self._in_flight.running.values())
        return [work.arrival for work in works if work.arrival.settled and work.parked is None]

    def _past_the_grace(self, now: float) -> bool:
        """Async handlers are cancelled, and have a last moment to come back in. True when that is over."""
        if self._cancelled_at is None:
            self._cancelled_at = now
            self._cut_short = bool(self._intake.buffered_taken)
            self._executor.cancel()
        if self._sends:  # another loop iteration parks their messages
            self._sends.withdraw(force=now >= self._cancelled_at + LAST_MOMENT)
            return False
        waiting = self._executor.cancellable or self._executor.finished
        return not waiting or now >= self._cancelled_at + LAST_MOMENT

    def _close_receiver(self) -> None:
        """The grace is over and a handler still runs: the provider gets everything back, the handler goes on."""
        self._deadline = None
        self._in_flight.settle()
        self._close_intake()
        self._in_flight.detached = True
        self.gone.wake()

    def _close_intake(self) -> None:
        report = self._intake.close(self._clock.monotonic() + CLOSE_TIMEOUT)
        self._released += report.released
        self._discarded += report.discarded

    def _tell_left(self, left: int) -> None:
        name = self._declaration.name
        seconds = self._clock.remaining(self._deadline)
        end = "a second signal, or request_stop(0), drops them"
        if not self._patient and seconds is not None:
            end = f"any left after {seconds:.0f} s are dropped"
        text = f"trigger {name!r} is stopping, but first handles {left} read-ahead messages that the broker cannot redeliver; {end}"
        emit("trigger", "taken_left", text, level=logging.WARNING, trigger=name, count=left)
