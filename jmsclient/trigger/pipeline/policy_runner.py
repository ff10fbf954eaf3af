"""Runs the policy generators: performs each effect, sends back its result and applies the final outcome.

This module does the policies' I/O and makes no decisions about messages.

Requires the pipeline lock. Rules: IF-12, TR-45, TR-55, TR-57, TR-67.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import random
from typing import Any

from jmsclient.history.entries import Claim, Reply
from jmsclient.transport.contract import RELEASE
from jmsclient.trigger.declaration.joins import messages
from jmsclient.trigger.execution.dead_letters import DeadLetters
from jmsclient.trigger.pipeline.deferred import Deferred
from jmsclient.trigger.pipeline.history_status import HistoryStatus
from jmsclient.trigger.pipeline.leases import Leases
from jmsclient.trigger.pipeline.sends import PendingSends
from jmsclient.trigger.policies.duplicates import DuplicatePolicy
from jmsclient.trigger.state.call_record import CLAIMED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import (
    Defer,
    Ending,
    MarkCompleted,
    PolicySteps,
    QueryHistory,
    Redeliver,
    Resolve,
    SendCopy,
    Wait,
)
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

TOGETHER = 0.001
"""Seconds. Pauses that end within them end together, so that a batch stays one."""


class PolicyRunner:
    """Drives one lane's policy generators.

    Handler and resolver calls are added to `ready`. `delays` returns whether the broker can delay a redelivery.
    """

    def __init__(
        self,
        context: TriggerContext,
        in_flight: InFlight,
        *,
        deferred: Deferred,
        leases: Leases,
        dead_letters: DeadLetters,
        history_status: HistoryStatus,
        duplicate_policy: DuplicatePolicy,
        ready: list[WorkItem | ResolverCall],
        sends: PendingSends,
        delays: Callable[[], bool],
    ) -> None:
        self._context = context
        self._in_flight = in_flight
        self._clock = context.clock
        self._counters = context.counters
        self._declaration = context.declaration
        self._intake = in_flight.intake
        self._deferred = deferred
        self._leases = leases
        self._dead_letters = dead_letters
        self._history_status = history_status
        self._duplicate_policy = duplicate_policy
        self._ready = ready
        self._sends = sends
        self._delays = delays
        self._resolver_timeout = context.declaration.options.resolver_timeout
        self._one_at_a_time = context.declaration.window == 1
        self._pauses: dict[WorkItem, tuple[float, Wait]] = {}
        self._shared_at, self._chance = 0.0, 0.0
        self._calls: dict[ResolverCall, float] = {}
        """Until when each call of the resolver is waited for."""

    def begin(self, work: WorkItem, way: PolicySteps) -> None:
        """The message is on this way from here on, whatever it was on before."""
        self._in_flight.keep(work)
        work.way = way
        self._go_on(work, None)

    def decide_without_history(self, work: WorkItem) -> None:
        """Apply `history_unavailable` to a message that cannot be claimed. A parked message stays in the history."""
        if work.parked is not None:
            self._in_flight.give_back(work, RELEASE)
        else:
            self.begin(work, self._duplicate_policy.without_history(work))

    def answered(self, call: ResolverCall) -> None:
        """The resolver returned or raised. Where that took too long, the message was decided without the answer."""
        self._counters.resolver_time += self._clock.monotonic() - call.started
        if not call.given_up:
            del self._calls[call]
            self._go_on(call.work, call)

    def forget(self, call: ResolverCall) -> None:
        """The resolver was cancelled because the trigger ends: its message is on no way any more."""
        del self._calls[call]

    def watch(self, now: float) -> None:
        """End the pauses that are over, and give up on a resolver that takes too long."""
        for work, (due, _) in list(self._pauses.items()):
            if due <= now + TOGETHER:
                del self._pauses[work]
                self._go_on(work, True)
        for call, due in list(self._calls.items()):
            if due <= now:  # its thread stays busy until it returns; the message does not wait for it
                del self._calls[call]
                call.given_up = True
                self._go_on(call.work, call)

    def due(self) -> list[float]:
        return [due for due, _ in self._pauses.values()] + list(self._calls.values())

    def interrupt(self) -> None:
        """The trigger stops: end the pauses that it may end."""
        for work, (_, pause) in list(self._pauses.items()):
            if pause.interruptible:
                del self._pauses[work]
                self._go_on(work, False)

    # -- what a way waits for ---------------------------------------------------------------------------------------

    def _go_on(self, work: WorkItem, came: Any) -> None:
        assert work.way is not None
        try:
            wanted = work.way.send(came)
        except StopIteration as end:
            self._end(work, end.value)
            return
        match wanted:
            case QueryHistory():
                self._ask(work, wanted)
            case Resolve(request=request):
                call = ResolverCall(work, request, self._clock.monotonic())
                self._calls[call] = call.started + self._resolver_timeout
                self._ready.append(call)
            case SendCopy(destination=destination, properties=properties):
                self._dead_letters.send(destination, messages(work.message), properties, lambda error: self._go_on(work, error))
            case Wait(interruptible=True) if self._in_flight.stopping:
                self._go_on(work, False)
            case Wait(seconds=seconds, shorter=shorter):
                now = self._clock.monotonic()
                self._pauses[work] = (now + (seconds * self._share(now) if shorter else seconds), wanted)

    def _share(self, now: float) -> float:
        """How much of a pause is waited for: by chance, and the same for the messages of a batch."""
        if now > self._shared_at + TOGETHER:
            self._shared_at, self._chance = now, random()  # noqa: S311  no secret
        return 1 - self._chance / 4

    def _ask(self, work: WorkItem, wanted: QueryHistory) -> None:
        history = self._context.history
        assert history is not None
        answered = self._claimed if isinstance(wanted.command, Claim) else self._answered
        if wanted.patient:
            history.add(wanted.command, work, answered)
        elif self._history_status.is_bypassed:
            self.decide_without_history(work)
        else:
            history.add(wanted.command, work, answered, self._history_status.add_unclaimed)

    def _claimed(self, work: WorkItem, reply: Reply) -> None:
        if reply.done:
            self._leases.begin(work, reply)
        self._go_on(work, reply)

    def _answered(self, work: WorkItem, reply: Reply) -> None:
        if reply.lease_lost:
            self._end(work, Ending.LEASE_LOST)
        else:
            self._go_on(work, reply)

    # -- how a way ends ---------------------------------------------------------------------------------------------

    def _end(self, work: WorkItem, end: Ending | MarkCompleted | Redeliver | Defer) -> None:
        in_flight, work.way = self._in_flight, None
        match end:
            case Ending.RUN:
                self._start(work)
            case Ending.ACCEPT:
                in_flight.accept(work)
            case Ending.REPLACED:
                in_flight.accept_now(work)
            case Ending.GONE:
                in_flight.forget(work)
            case Ending.LEASE_LOST:
                in_flight.lease_lost(work)
            case MarkCompleted(outcome=outcome):
                in_flight.complete(work, outcome)
            case Redeliver():
                self._give_back(work, end)
            case Defer(seconds=seconds):
                self._decide_later(work, seconds)

    def _start(self, work: WorkItem) -> None:
        """Schedule the handler, or only the sends of a parked message whose handler has already run."""
        work.started = self._clock.monotonic()
        if work.call.state is CLAIMED and work.call.publication is not None:
            self._sends.submit([work])
        else:
            self._ready.append(work)

    def _give_back(self, work: WorkItem, back: Redeliver) -> None:
        """Whoever can keep the message for as long as it has to wait does so (TR-67); the client where order was asked for, by a
        serial trigger, by key or by a window of one, for then what is behind the message has to wait (IF-12)."""
        in_flight, arrival = self._in_flight, work.arrival
        if back.counted and not arrival.handed_over and not in_flight.detached:
            self._intake.handing_over([arrival])
        if not back.wait or arrival.settled or in_flight.detached:
            in_flight.give_back(work, back.outcome, then=back.then)
        elif (back.in_order and (self._one_at_a_time or in_flight.in_order(arrival))) or not self._delays():
            self._deferred.add_failed(work, back.outcome, back.wait)
        else:
            in_flight.give_back(work, replace(back.outcome, back_off=back.wait))

    def _decide_later(self, work: WorkItem, seconds: float) -> None:
        self._in_flight.drop(work)
        if self._delays() and not self._in_flight.in_order(work.arrival):
            self._in_flight.leave(work.arrival, replace(RELEASE, delay=seconds))
        else:
            self._deferred.add(work, seconds)
