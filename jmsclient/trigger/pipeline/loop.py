"""A trigger's main loop: claim → decide → run → send → complete → settle, one group at a time.

Only the holder of the pipeline lock uses the buffer, history and timers. Each iteration takes messages for the free handlers,
sends completions and claims in one history call, settles, starts handlers and collects results. A completion never waits for
another message. `policies/` handles the exceptional cases.

Each unsettled message is in exactly one place: the buffer (or the history, if parked), `ClaimBatcher.waiting`,
`InFlight.running`, `Deferred`, or `Shutdown` (if it arrived after demand was withdrawn).

Rules: TR-28, TR-37, TR-59, TR-61 to TR-66.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import replace

from jmsclient.clock import Clock, Wakeup
from jmsclient.concurrency.standstill import Standstill
from jmsclient.destination import Destination
from jmsclient.errors import ConnectionLostError
from jmsclient.events import emit, wanted
from jmsclient.prefetch.intake import Intake
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer
from jmsclient.trigger.declaration.binding import Call
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.execution.batch import HandlerItem, Item, WorkBatch
from jmsclient.trigger.execution.dead_letters import DeadLetters, SendCopy
from jmsclient.trigger.execution.executor import HandlerExecutor, Send
from jmsclient.trigger.execution.middleware_chain import Prepare
from jmsclient.trigger.execution.send_queue import SendQueue
from jmsclient.trigger.execution.timeouts import HandlerTimeout
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.trigger.execution.watchdog import InlineWatchdog
from jmsclient.trigger.pipeline.claims import ClaimBatcher
from jmsclient.trigger.pipeline.deferred import Deferred
from jmsclient.trigger.pipeline.flow_control import FlowControl
from jmsclient.trigger.pipeline.history_outage import Outage
from jmsclient.trigger.pipeline.key_order import KeyOrder
from jmsclient.trigger.pipeline.leases import Leases
from jmsclient.trigger.pipeline.parked import DecidedCopies
from jmsclient.trigger.pipeline.policy_runner import PolicyRunner
from jmsclient.trigger.pipeline.sends import PendingSends
from jmsclient.trigger.pipeline.shutdown import Shutdown, TriggerReport
from jmsclient.trigger.pipeline.suspension import APPLICATION, Monitor, Suspension
from jmsclient.trigger.pipeline.suspension import REASON as RETRY_FAILURE
from jmsclient.trigger.pipeline.throttle import Throttle
from jmsclient.trigger.pipeline.wind_down import WindDown
from jmsclient.trigger.policies.duplicates import DuplicatePolicy
from jmsclient.trigger.state.call_record import CANCELLED, CLAIMED, RECORDED, RUNNING, SUCCEEDED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.counters import Counters
from jmsclient.trigger.state.in_flight import QUIET, InFlight
from jmsclient.trigger.state.lane_group import LaneGroup
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

DURATIONS = 500


class Pipeline:
    """The engine of one trigger, or of one lane of it. Everything public but `step` may be called from any thread."""

    def __init__(
        self,
        declaration: Declaration,
        *,
        call: Call,
        prepare: Prepare,
        send: Send,
        send_queue: SendQueue,
        send_copy: SendCopy,
        capabilities: Callable[[], Capabilities],
        peer: Callable[[], Peer],
        clock: Clock,
        worker: str,
        bell: Wakeup,
        intake: Intake,
        counters: Counters,
        lane_group: LaneGroup,
        flush: Callable[[float | None], None],
        provider_error_destination: Destination | None,
        transaction: HandlerTransaction | None,
        watchdog: InlineWatchdog | None,
        idle_timeout: float,
        is_first: bool,
    ) -> None:
        """`call`, `prepare` and `send` are the executor's; `send_copy` sends a dead letter; `capabilities` are those of the
        present `peer`, which after a failover may be another product; `bell` is rung by the intake; `counters` go on from an
        earlier pipeline's; `flush` is the session's, `transaction` the lane's; `watchdog` stands in while a handler runs on the
        pipeline's own thread (None: handlers have threads of their own); `idle_timeout` is RA-13's, 0 for never. The first lane of
        a trigger looks for decided copies, and asks the monitor."""
        self.declaration = declaration
        self.error: BaseException | None = None
        """What ended it without being told to."""
        self.counters = counters
        self.durations: deque[float] = deque(maxlen=DURATIONS)
        """Seconds that the last runs took, sampled: one of each group that ended well."""
        self.error_destination = declaration.error_destination or provider_error_destination
        self._clock = clock
        self._bell = bell
        self._intake = intake
        self._lane_group = lane_group
        self._watchdog = watchdog
        self._ready: list[WorkItem | ResolverCall] = []
        self._asked: deque[Callable[[], None]] = deque()
        self._turn = threading.Lock()  # held by whoever takes a turn: the pipeline's thread, but for inline handlers; the watchdog
        self._in_handler = False
        self._over = False
        self._ended = clock.bell()
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-{declaration.name}-pipeline", daemon=True)

        context = TriggerContext.create(declaration, clock, counters, worker=worker)
        context = replace(context, rate_limiter=lane_group.rate_limiter, stuck_calls=lane_group.stuck_calls)
        self._in_flight = in_flight = InFlight(
            context,
            intake,
            awaited=lane_group.awaited,
            peer=peer,
            flush=flush,
            commit=None if transaction is None else transaction.settle_now,
        )
        self._release_counts: Callable[[], bool] = lambda: intake.release_counts(capabilities())
        self._one_per_commit = transaction is not None and capabilities().commit_takes_delivered
        """A commit would consume a prefetched message too, so the lane fetches only between transactions."""
        self._suspension = Suspension(context, in_flight, lane_group, self._release_counts)
        in_flight.around_heads = self._suspension.around
        self._deferred = Deferred(context, in_flight, self._ring, capabilities().hold_limit)
        self._flow_control = FlowControl(context, in_flight, capabilities, idle_timeout)
        self._throttle = Throttle(context, in_flight) if declaration.rate_limit or declaration.batch_wait else None
        self._leases = Leases(context, in_flight)
        self._monitor = Monitor(context, in_flight, self._suspension, bell, recovered=lane_group.recovered, asks=is_first)
        self._decided = DecidedCopies(context, in_flight, looks=is_first)
        self._dead_letters = DeadLetters(declaration.name, clock, send_copy, self._ring)
        self._sends = PendingSends(declaration, send_queue, self._ring)
        self._outage = Outage(context, in_flight, self._suspension, decide=self._decide_without_history)
        self._duplicate_policy = DuplicatePolicy(
            context,
            in_flight,
            error_destination=self.error_destination,
            fallback=provider_error_destination,
            rejects=lambda: capabilities().reject == "dead_letter",
            suspend=self._suspend,
            set_completed=lane_group.set_completed,
        )
        self._policy_runner = PolicyRunner(
            context,
            in_flight,
            deferred=self._deferred,
            leases=self._leases,
            dead_letters=self._dead_letters,
            outage=self._outage,
            start=self._start,
            delays=lambda: capabilities().delayed_release,
        )
        self._claim_batcher = ClaimBatcher(
            context,
            in_flight,
            leases=self._leases,
            outage=self._outage,
            duplicate_policy=self._duplicate_policy,
            policy_runner=self._policy_runner,
            start=self._ready.extend,
        )
        in_flight.awaited.join(in_flight.running, self._claim_batcher.waiting)
        inline = watchdog is not None and transaction is None
        timeout = None
        if declaration.timeout is not None:
            timeout = HandlerTimeout(declaration.name, declaration.timeout, clock, context.stuck_calls, transaction)
        self._executor = HandlerExecutor(
            declaration,
            call,
            prepare,
            send,
            bell,
            transaction,
            peer=peer,
            may_be_inline=inline,
            timeout=timeout,
            reply_rule=capabilities().reply_rule,
        )
        if transaction is not None:
            in_flight.lent = lambda: self._executor.busy > 0
        self._key_order: KeyOrder | None = None
        if declaration.order_key is not None:
            self._key_order = KeyOrder(
                context, in_flight, claim_batcher=self._claim_batcher, deferred=self._deferred, flow_control=self._flow_control
            )
        self._shutdown = Shutdown(
            context,
            in_flight,
            executor=self._executor,
            sends=self._sends,
            claim_batcher=self._claim_batcher,
            deferred=self._deferred,
            policy_runner=self._policy_runner,
            failure_policy=self._duplicate_policy.failure_policy,
            transaction=transaction,
            suspension=self._suspension,
            wind_down=WindDown(context, in_flight, self._deferred, self._suspension, self.durations),
            capabilities=capabilities,
        )

    # -- what is asked of it, from any thread -----------------------------------------------------------------------

    @property
    def suspended(self) -> str | None:
        """Why it takes no messages now; None: it does."""
        return self._suspension.reason

    @property
    def busy(self) -> int:
        """Messages that handlers have now."""
        return len(self._in_flight.running)

    @property
    def calls(self) -> int:
        """Calls of the handler and the resolver that run now, or wait for their sends."""
        return self._executor.busy + len(self._sends)

    @property
    def at_hand(self) -> int:
        """Messages that it has taken and not finished, those included that wait to be tried again in place."""
        return len(self._claim_batcher.waiting) + len(self._in_flight.running)  # in this order, which is a message's own

    @property
    def is_occupied(self) -> bool:
        """Whether a message has left the buffer and is not settled."""
        return bool(self._intake.buffer.out or self.at_hand)

    @property
    def is_idle(self) -> bool:
        """Whether it holds no message and has nothing to tell the history."""
        return not (self._intake.buffered or self.is_occupied or self._outage.due())

    @property
    def alive(self) -> bool:
        """True while the pipeline's thread runs."""
        return self._thread.is_alive() and not self._over

    @property
    def inside(self) -> bool:
        """True on a thread of the pipeline's own: in one of its handlers, or on their event loop."""
        return threading.current_thread() is self._thread or self._executor.inside

    @property
    def rerun_standstill(self) -> Standstill | None:
        """See `HistoryFailurePolicy.standstill`."""
        return self._duplicate_policy.failure_policy.history_policy.standstill

    def running_for(self, least: float) -> list[tuple[WorkItem, float]]:
        """Return the messages whose handler has been running for `least` seconds or more, each with its seconds."""
        now, works = self._clock.monotonic(), self._in_flight.running.copy().values()
        running = (work for work in works if work.call.state is RUNNING and not work.freed)
        return [(work, now - work.started) for work in running if work.started <= now - least]

    def suspend(self, actor: str) -> None:
        """Fetch nothing from now on; what is buffered is still run (TR-59)."""
        self.ask(lambda: self._suspension.begin(APPLICATION, f"requested by {actor}", actor=actor))

    def suspend_too(self, why: str) -> None:
        """Retries are used up in some lane of the trigger."""
        self.ask(lambda: self._suspension.begin(RETRY_FAILURE, f"retries are exhausted ({why})"))

    def resume(self, actor: str) -> None:
        """End a suspension that used-up retries or the application began (TR-59); without one, nothing happens."""

        def end() -> None:
            for reason in (RETRY_FAILURE, APPLICATION):
                self._suspension.end(reason, f"requested by {actor}", actor=actor)

        self.ask(end)

    def look(self) -> None:
        """Look for decided copies at once."""
        self.ask(self._decided.look_now)

    def ask(self, do: Callable[[], None]) -> None:
        """Have `do` called in the next turn, by whoever takes it. Returns at once."""
        self._asked.append(do)
        self._ring()

    def _ring(self) -> None:
        """There is something to do, whoever does it now."""
        self._bell.ring()
        if self._in_handler and self._watchdog is not None:
            self._watchdog.ring()

    # -- its beginning and end, from any thread ---------------------------------------------------------------------

    def start(self) -> None:
        """Begin to take messages."""
        self._executor.begin()
        self._thread.start()
        if self._executor.inline and self._watchdog is not None:
            self._watchdog.add(self._watchdog_turn, self.declaration.lease / 6)

    def stop(self, deadline: float | None, *, patient: bool = False) -> None:
        """Begin to stop: no new handler starts (but for taken messages under DELIVER_ALL); running ones have until `deadline`
        (monotonic; None: no limit). `patient`: that is nobody's wish, so it does not count while there are messages that were taken
        ahead. May be called again, also from a signal handler; the earliest deadline holds, and a call that is not patient."""
        self._shutdown.ask(deadline, patient=patient)
        self._ring()

    def detach(self, grace: float) -> None:
        """Begin to stop, but outlive the `grace` (seconds): then the receiver is closed and the provider has everything back,
        while handlers that still run keep their leases, and their `complete` counts (TR-61). `wait_until_gone` returns then."""
        self._shutdown.ask(self._clock.deadline(grace), lingers=True)
        self._ring()

    def wait_until_gone(self) -> bool:
        """After `detach`: until nothing runs any more, or its grace is over; True if handlers or resolvers still run."""
        self._shutdown.wait_until_gone()
        return bool(self._in_flight.running or self._executor.busy) and self.alive

    def join(self) -> TriggerReport:
        """Wait until it has stopped."""
        if self._thread.ident is not None:
            self._ended.wait()
            self._ended.ring()  # for whoever else waits
        if not self._in_flight.running:
            self._thread.join()
        return self._shutdown.report()

    def leave_group(self) -> None:
        """After `join`: remove this lane from the state that it shares with the others."""
        self._lane_group.awaited.leave(self._in_flight.running)
        self._lane_group.suspended.forget(self._suspension)
        self._lane_group.outages.forget(self._outage)

    # -- turns, each by whoever holds `_turn` -----------------------------------------------------------------------

    def _run(self) -> None:
        self._turn.acquire()
        if not self._go_on():
            self._executor.serve()

    def _go_on(self) -> bool:
        """On the thread that has the pipeline, and with it the turn: until it has ended, or (False) another thread has taken it."""
        try:
            while not self._over and not self._shutdown.ended():
                if not self.step():
                    return False
            if not self._over:
                if self._shutdown.roll_back_waiting_call():
                    self._outage.exchange(self._clock.monotonic())
                self._in_flight.settle()
        except BaseException as error:  # noqa: BLE001  kept in `error`, which stop() reports
            self._broken(error)
        try:
            self._finish()
        finally:
            self._turn.release()
        return True

    def step(self) -> bool:
        """Take one turn, on the pipeline's thread: do everything that is due now, with one call to the history, then wait for
        the bell or the next due time. False: another thread has taken the pipeline over."""
        if self._intake.ended and not self._in_flight.detached:
            self._park_sends()
            raise self._intake.closed_error or ConnectionLostError("the broker closed the consumer")
        now = self._clock.monotonic()
        self._in_flight.heard = wanted("trigger", QUIET)
        self._in_flight.hears_duplicates = self._in_flight.heard or wanted("trigger", logging.INFO)
        self._shutdown.watch()
        self._collect()
        self._watch(now)
        self._take(now)
        self._outage.exchange(now)
        self._in_flight.settle()
        if self._one_per_commit:
            if self.is_occupied:
                self._lane_group.occupied()
            elif not (self._decided or self._shutdown.asked):
                self._flow_control.fetch_again()
        if self._throttle is not None:
            self._throttle.finish(self._ready)
        if not self._dispatch():
            return False
        if not self._over and not self._executor.finished and not self._could_take() and not self._shutdown.ended():
            if not self.calls:
                self._executor.rest()
            self._bell.wait(self._pause())
        return True

    def _watchdog_turn(self) -> float | None:
        """What is due while an inline handler runs, on the watchdog's thread. Returns the seconds until more is."""
        if not self._in_handler or not self._turn.acquire(blocking=False):
            return None
        try:
            if self._over or not self._in_handler or self._intake.ended != self._in_flight.detached:
                return None
            now = self._clock.monotonic()
            self._shutdown.watch()
            self._watch(now)
            self._outage.exchange(now)
            self._in_flight.settle()
            if self._shutdown.ended():
                self._finish()
            return self._pause()
        except BaseException as error:  # noqa: BLE001  as in _go_on
            self._broken(error)
            self._finish()
            return None
        finally:
            self._turn.release()

    def _watch(self, now: float) -> None:
        """Whatever the time has come for."""
        while self._asked:
            self._asked.popleft()()
        if self._sends:
            self._collect_sends()
        self._dead_letters.watch()
        self._monitor.watch(now)
        self._leases.watch(now)
        self._policy_runner.watch(now)
        self._decided.watch(now)
        releases = self._withheld() and not self._release_counts()
        self._deferred.watch(now, withheld=releases, may_ask=not self._shutdown.asked and not self._suspension)
        if not self._in_flight.heads_back:  # releasing a head also releases the messages behind it
            self._flow_control.watch(now)

    def _pause(self) -> float | None:
        """Seconds until something falls due; None: nothing will."""
        able = not self._in_handler and self._free() > 0 and not self._withheld()  # else a due message would make the loop spin
        wake_at = self._throttle.wake_at if able and self._throttle is not None else None
        due = (
            self._leases.due()
            + ([] if wake_at is None else [wake_at])
            + self._policy_runner.due()
            + self._deferred.due(able=able and wake_at is None)
            + self._outage.due()
            + self._monitor.due()
        )
        due += self._decided.due() + self._flow_control.due() + self._shutdown.due()
        return max(0.0, min(due) - self._clock.monotonic()) if due else None

    # -- taking -----------------------------------------------------------------------------------------------------

    def _take(self, now: float) -> None:
        """Take as many messages as handlers are free: decided copies and deferred ones that are due first, then the buffer's."""
        if (throttle := self._throttle) is not None:
            throttle.wake_at = None
        if self._withheld():
            return
        free = self._free() if throttle is None else throttle.permits(now, self._free())
        may_run = None if self._key_order is None else self._key_order.gate()
        if self._may_take_decided() and (not self._one_per_commit or self._flow_control.hold_off()):
            for arrival in self._decided.take(free, may_run):
                self._claim_batcher.consider_parked(arrival)
                free = min(free - 1, self._free())
        if free > 0:
            self._flow_control.ask(now, free)
        arrivals = self._deferred.take(now, free)
        if throttle is not None and not arrivals:
            free = throttle.fill(now, free)
        if free > len(arrivals) and not self._behind_head():
            if self._key_order is None or may_run is None:
                arrivals += self._flow_control.stamped(self._intake.take(free - len(arrivals)))
            else:
                arrivals += self._key_order.take(free - len(arrivals), may_run)
        if self._in_flight.stopping:
            arrivals = self._shutdown.taken_ahead(arrivals)
        if self._one_per_commit and arrivals:
            self._flow_control.hold_off()
        if throttle is not None and arrivals:
            throttle.took(now)
        self._claim_batcher.consider(arrivals)

    def _may_take_decided(self) -> bool:
        return bool(self._decided) and not self._shutdown.asked and not (self._one_per_commit and self._intake.buffer.out)

    def _free(self) -> int:
        """Handlers that could take one more message."""
        declaration = self.declaration
        if self._in_flight.replacing:
            return 0
        if declaration.serial:
            for work in self._in_flight.running.values():
                if (work.call.error is not None or work.copying) and not work.unsendable:
                    return 0  # it keeps its order: the one that failed may be tried again, or go back
        if declaration.batch > 1:
            capacity = max(0, declaration.concurrency - self.calls) * declaration.batch
        else:
            capacity = declaration.capacity - self.calls
        return capacity - len(self._ready) - len(self._claim_batcher.waiting)

    def _withheld(self) -> bool:
        """Nothing is taken while suspended; a stop still runs what was taken ahead, until its grace is over."""
        return self._shutdown.grace_is_over if self._in_flight.stopping else self._suspension.withheld

    def _behind_head(self) -> bool:
        """A serial trigger waits behind the message it holds, or is about to give back (TR-62, TR-67). Any trigger waits behind
        the parked sends of a batch."""
        if self._decided.sends_in_order and not self._in_flight.stopping:
            return True
        return self.declaration.serial and (bool(self._in_flight.heads_back) or len(self._deferred) > 0)

    def _could_take(self) -> bool:
        """Return whether another iteration would take a message, or ask for one: a handler became free after this one's `_take`."""
        if self._withheld() or self._free() <= 0:
            return False
        if self._throttle is not None and self._throttle.wake_at is not None:
            return False
        buffered = self._intake.buffered > 0 and not self._behind_head()
        if buffered and self._key_order is not None:
            buffered = self._key_order.could_take()
        return buffered or self._intake.idle or self._may_take_decided()

    # -- handlers ---------------------------------------------------------------------------------------------------

    def _start(self, item: WorkItem | ResolverCall) -> None:
        """Schedule a call, or only the sends of a parked message whose handler has already run."""
        if isinstance(item, WorkItem) and item.call.state is CLAIMED and item.call.publication is not None:
            self._sends.submit([item])
        else:
            self._ready.append(item)

    def _dispatch(self) -> bool:
        """Start what is ready. False: on this thread, and meanwhile another has taken the pipeline over."""
        if not self._ready:
            return True
        ready = self._ready.copy()
        self._ready.clear()
        self._intake.handing_over(
            [work.arrival for work in ready if isinstance(work, WorkItem) and not work.retries and work.parked is None]
        )
        if self._executor.quick:
            return self._executor.run_here(ready, self._go_on)
        if not self._executor.inline:
            self._executor.start(ready)
            return True
        self._in_handler = True
        self._turn.release()
        try:
            self._executor.start(ready)
        finally:
            self._turn.acquire()
            self._in_handler = False
        return True

    def _collect(self) -> None:
        """Go on with the calls that have ended: submit their sends, complete their messages or apply a policy."""
        succeeded: list[WorkItem] = []
        sending: list[HandlerItem] = []
        others: list[Item] = []
        items = self._executor.collect()
        if self.declaration.batch > 1:
            items = [one for item in items for one in (item.split() if isinstance(item, WorkBatch) else (item,))]
        for item in items:
            if isinstance(item, ResolverCall) or (call := item.call).error is not None:
                others.append(item)
                continue
            if call.sequel is not None:
                call = call.sequel
                self._duplicate_policy.failure_policy.send_policy.continue_after_commit(item.works[0], call)
            if call.publication is not None:
                sending.append(item)
            else:
                if call.state is not RECORDED:
                    call.advance(SUCCEEDED)
                succeeded += item.works
        if sending:
            self._sends.submit(sending)
        self._ended_well(succeeded)
        for item in others:
            self._ended_otherwise(item)

    def _collect_sends(self) -> None:
        works = self._sends.collect()
        self._ended_well([work for work in works if work.call.error is None])
        for work in works:
            if work.call.error is not None:
                self._failed(work)

    def _park_sends(self) -> None:
        """Save the unconfirmed outgoing messages in the history, because the trigger has lost its receiver for good."""
        if self._sends:
            self._sends.withdraw(force=True)
            self._collect_sends()
            self._outage.exchange(self._clock.monotonic())

    def _ended_well(self, works: list[WorkItem]) -> None:
        if works:
            if self._in_flight.failures.lasting:
                self._in_flight.failures.lasting.clear()
            if self.counters.retrying:
                self._duplicate_policy.failure_policy.tell_of_retried(works)
            self._in_flight.finished += len(works)
            self.durations.append(self._clock.monotonic() - works[0].started)
            self._in_flight.complete_all(works)

    def _ended_otherwise(self, item: Item) -> None:
        if not isinstance(item, ResolverCall):
            for work in item.works:
                self._failed(work)
        elif item.interrupted and not item.given_up:
            self._policy_runner.forget(item)
            self._shutdown.release_cancelled(item.work)
        else:
            self._policy_runner.answered(item)

    def _failed(self, work: WorkItem) -> None:
        assert work.call.error is not None
        if work.call.state is CANCELLED:
            self._shutdown.release_cancelled(work)
        else:
            self._policy_runner.begin(work, self._duplicate_policy.failure_policy.handler_failed(work, work.call.error))

    # -- what its rooms ask for -------------------------------------------------------------------------------------

    def _decide_without_history(self, work: WorkItem) -> None:
        self._policy_runner.begin(work, self._duplicate_policy.without_history(work))

    def _suspend(self, why: str) -> None:
        """Retries are used up, in all lanes. The others are told first: what anybody asks who sees the suspension comes after."""
        self._lane_group.used_up(why)
        self._suspension.begin(RETRY_FAILURE, f"retries are exhausted ({why})")

    # -- the end ----------------------------------------------------------------------------------------------------

    def _broken(self, error: BaseException) -> None:
        self.error = error
        name = self.declaration.name
        text = f"trigger {name!r} stopped: {type(error).__name__}: {error}"
        emit("trigger", "pipeline_failed", text, level=logging.ERROR, exception=error, trigger=name)

    def _finish(self) -> None:
        """The end, once: by the pipeline's thread, or by the watchdog where that is in a handler which outlasts the grace."""
        if self._over:
            return
        self._over = True
        self._dead_letters.stop()
        self._sends.withdraw(force=True)
        self._outage.close()
        self._shutdown.give_back_all(self._ready)
        if self._watchdog is not None:
            self._watchdog.remove(self._watchdog_turn)
        self._executor.stop(0.0 if self._in_flight.running or self._executor.busy else 1.0)
        self._shutdown.gone.ring()
        if self.error is not None:
            self._lane_group.failed()
        self._ended.ring()
