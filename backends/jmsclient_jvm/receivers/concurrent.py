"""The receiver of a trigger that runs several messages at once. It receives on several sessions, and commits them in parallel.

A `SessionScheduler` decides what each session does next. The `Pump` runs commits and receives on Java threads. The rarer operations
need Python, and run on the session's own executor. The receiver's executor collects the results and delivers the messages.
Its `_poll` is the only loop that collects: a flush, drain or close registers a condition, which that loop checks.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable
from functools import partial

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.destination import display_name
from jmsclient.errors import ConnectionLostError, JmsClientError
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_jvm.codec.decoding import MessageDecoder
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.executor import SerialExecutor
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.pump import Pump, TaskResult
from jmsclient_jvm.receivers.scheduler import Plan, SessionScheduler, Task
from jmsclient_jvm.receivers.settling import Record, SettlingReceiver
from jmsclient_jvm.receivers.slot_pool import SlotPool
from jmsclient_jvm.session_supply import SHARE_INTERVAL
from jmsclient_jvm.slot import ConsumerSlot

PumpFactory = Callable[[JvmContext, Callable[[], MessageDecoder]], Pump]


class ConcurrentReceiver(SettlingReceiver):
    """Receives from a queue or a shared durable subscription, as `ReceiverSpec.concurrency` and `group_size` allow."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink, create_pump: PumpFactory = Pump) -> None:
        super().__init__(context, spec, sink)
        self._pool = SlotPool(context, self, self._ledger, self._lock, context.max_sessions)
        self._scheduler = SessionScheduler(  # guarded by the lock
            self._ledger, self._closing_occasions, self.ties, context.poll_milliseconds / 1000, keeps_order=spec.concurrency == 1
        )
        self._create_pump = create_pump
        self._pump: Pump | None = None
        self._waiters: list[tuple[Callable[[], bool], Callable[[], None]]] = []
        """The conditions that callers wait for, each with the task that completes its future. Guarded by the lock."""
        self._dispatcher = SerialExecutor(context, "dispatcher")
        """Starts the operations that follow a request or a settlement while the receiver's executor is waiting in Java."""
        self._is_dispatch_queued = False
        self._opener = SerialExecutor(context, "opener")
        self._failed_tasks: deque[TaskResult] = deque()
        """The tasks that never reached the pump, because their consumers could not be created."""

    @property
    def fills_batches(self) -> bool:
        shares_session = self._group_size() > 1 and not (self.ties.is_limited and self.spec.concurrency > 1)
        return shares_session or super().fills_batches

    def open(self) -> None:
        super().open()
        self._pump = self._create_pump(self._context, self._create_decoder)

    def resume(self) -> None:
        with self._lock:
            self._queue_dispatch()

    def withdraw(self) -> int:
        with self._lock:
            count = max(0, self._total_requested - self._total_served - self._scheduler.promised)
            self._total_served += count
        return count

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        with self._lock:  # end the demand now, so that the polls in progress are the last ones
            self._total_served = self._total_requested
        future = self._when(lambda: self._scheduler.has_stopped_polling or self._has_demand())
        yield from future.wait_in_steps(deadline, f"receiving from {display_name(self.spec.destination)}")

    def pending_settlements(self) -> list[SignalSafeFuture[None]]:
        with self._lock:
            pending = self._ledger.ending()

        def have_ended() -> bool:
            return all(record.transactions > count or not record.ending for record, count in pending.items())

        return [self._when(have_ended)] if pending else []

    def begin_dispose(self) -> SignalSafeFuture[None]:
        with self._lock:
            self.is_disposed = True  # so that no further settlement starts an operation
        return super().begin_dispose()

    def dispose(self) -> None:
        super().dispose()
        self._pool.closed()
        if self._pump is not None:
            self._pump.close()
        self._dispatcher.release_thread()
        self._opener.release_thread()

    def _when_idle(self, call: Callable[[], None]) -> SignalSafeFuture[None]:
        return self._when(lambda: self._scheduler.is_idle, call)

    def _when(self, condition: Callable[[], bool], call: Callable[[], None] = lambda: None) -> SignalSafeFuture[None]:
        """Have `_poll` run `call` as soon as the condition holds. It checks the condition under the lock."""

        def register(task: Callable[[], None]) -> None:
            with self._lock:
                self._waiters.append((condition, task))
                if self._is_polling:
                    self._dispatcher.post(self._open_pump.wake)
                else:
                    self._start_collecting()

        return self.executor.submit(call, ConnectionLostError, register)

    def _detach(self) -> None:
        with self._lock:
            is_due = self._scheduler.is_idle and not self.is_disposed  # otherwise `_poll` calls this method again
        if is_due:
            super()._detach()

    def _close_neglected_consumers(self) -> None:
        self._report(self._scheduler.neglected)

    def _schedule_finish(self, record: Record) -> None:
        self._queue_dispatch()

    def _recover(self, error: JmsClientError) -> None:
        """Do nothing, because `_on_failed_receive` recovers the one session that has failed."""

    # -- starting operations, on any of the backend's threads ---------------------------------------------------------

    def _queue_dispatch(self) -> None:
        if not self._is_dispatch_queued:
            self._is_dispatch_queued = True
            (self._dispatcher if self._is_polling else self.executor).post(self._dispatch)

    def _group_size(self) -> int:
        return min(self._max_batch, self.spec.group_size()) if self.spec.group_size and self._context.has_transactions else 1

    def _may_poll(self) -> bool:
        return True

    def _can_grow(self) -> bool:
        return self._pool.can_grow

    def _has_work(self) -> bool:
        return not self._scheduler.is_idle

    def _dispatch(self) -> None:
        """Start the operations that are due."""
        group_size = self._group_size()
        needed = math.ceil(self.spec.concurrency / group_size) if self.spec.concurrency > 1 else math.inf
        # If sessions are scarce, use none to receive ahead. If one is required elsewhere, let all but one become free.
        sessions = self._context.sessions
        max_in_use = 1 if sessions.has_shortage else needed if sessions.is_contended else math.inf
        with self._lock:
            self._is_dispatch_queued = False
            demand = self._total_requested - self._total_served if self._has_demand() and self._may_poll() else 0
            plan = self._scheduler.plan(
                demand, time.monotonic(), group_size=group_size, max_in_use=max_in_use, can_grow=self._can_grow()
            )
            if not self._is_polling and self._has_work():
                self._start_collecting()
        if demand and (max_in_use < math.inf or not self._scheduler.polls):
            self._dispatcher.post_later(SHARE_INTERVAL, self._dispatch)
        if plan.opens_session:
            self._opener.post(partial(self._open_session, needed))
        self._start(plan)

    def _start(self, plan: Plan[ConsumerSlot]) -> None:
        ready = []
        for task in plan.tasks:
            if task.limit and task.record.session.consumer is None:
                task.record.session.executor.post(partial(self._start_with_new_consumer, task))
            else:
                ready.append(task)
        if ready:
            self._submit(ready)
        for record in plan.to_finish:
            record.session.executor.post(partial(self._finish_and_report, record))
        for record in plan.consumers_to_close:
            record.session.executor.post(partial(self._close_consumer_and_report, record))
        for record in plan.consumers_to_open:
            record.session.executor.post(partial(self._open_consumer_and_report, record))

    def _submit(self, tasks: list[Task[ConsumerSlot]]) -> None:
        self._open_pump.submit(tasks, self.ties.poll_milliseconds(self._context.poll_milliseconds, time.monotonic()))

    @property
    def _open_pump(self) -> Pump:
        assert self._pump is not None
        return self._pump

    def _start_with_new_consumer(self, task: Task[ConsumerSlot]) -> None:
        slot = task.record.session
        pump = self._open_pump
        try:
            self._consumer_of(slot)
        except Exception as error:  # noqa: BLE001  # the error is handled as a failed receive
            self._failed_tasks.append(TaskResult(task, [], receive_error=error))
            pump.wake()
        else:
            self._submit([task])

    def _open_session(self, needed: float) -> None:
        self._pool.grow(is_needed=len(self._ledger.records) < needed)
        self._report(self._scheduler.session_opened)

    def _finish_and_report(self, record: Record) -> None:
        self._finish(record)
        self._report(partial(self._scheduler.finished, record))

    def _close_consumer_and_report(self, record: Record) -> None:
        self._retire_consumer(record.session)
        self._report(partial(self._scheduler.consumer_changed, record))

    def _open_consumer_and_report(self, record: Record) -> None:
        try:
            self._consumer_of(record.session)
        except Exception:  # noqa: BLE001  # the session's first poll reports the error
            self.ties.stop_spreading()
        self._report(partial(self._scheduler.consumer_changed, record))

    def _report(self, event: Callable[[], None]) -> None:
        with self._lock:
            event()
        self._dispatch()
        self._open_pump.wake()  # a caller may be waiting for this event

    # -- collecting results, on the receiver's executor ---------------------------------------------------------------

    def _start_collecting(self) -> None:
        self._is_polling = True
        self.executor.post(self._poll)

    def _poll(self) -> None:
        """Collect results once, and end the waits that are over. An exception ends the connection, which fails the other waits."""
        with self._lock:
            is_idle = self._scheduler.is_idle
        if not is_idle:
            self._fetch()
        with self._lock:
            ended = [waiter for waiter in self._waiters if waiter[0]()]
            for waiter in ended:
                self._waiters.remove(waiter)
            self._is_polling = self._has_work()
            if self._is_polling:
                self.executor.post(self._poll)
            elif self.is_closed and not self.is_disposed:
                self.executor.post(self._detach)
        self._watch_for_neglect()
        for _, task in ended:
            task()

    def _fetch(self) -> None:
        """Wait for the results of tasks, deliver their messages, and start the next operations."""
        are_handlers_busy = sum(record.unsettled for record in tuple(self._ledger.records)) >= max(2, self.spec.concurrency)
        results = list(self._open_pump.collect(lingers=are_handlers_busy, reports_commits=bool(self._waiters)))
        results += [self._failed_tasks.popleft() for _ in range(len(self._failed_tasks))]
        arrivals = [arrival for result in results for arrival in self._record(result)]
        if arrivals:
            self._sink.delivered(arrivals)
        if self._context.sessions.has_shortage:
            self._pool.shrink()
        self._dispatch()

    def _record(self, result: TaskResult) -> list[Arrival]:
        """Apply the result of a task, and return the messages to deliver."""
        task = result.task
        scheduler = self._scheduler
        now = time.monotonic()
        record = task.record
        slot = task.record.session
        if result.commit_error is not None:
            self._report_failed_settlement(self._diagnose(result.commit_error))
            self._abort(slot, Occasion.ROLLBACK)
        if task.commits:
            slot.forget_work()
            with self._lock:
                scheduler.committed(record, now)
        if not task.limit:
            return []
        arrivals = self._arrivals(result)
        for arrival in arrivals:
            self.ties.received(arrival.content, now)
        if holds_messages := bool(arrivals) and not result.is_taken:
            slot.hold(self._open_pump.decoder_of(slot))
            self._count_message()
        else:
            self._messages_since_empty_poll = 0
        if result.receive_error is not None:
            self._on_failed_receive(record, self._diagnose(result.receive_error), has_messages=holds_messages)
        elif self._problem is not None and not self._is_backing_off:
            self._clear_problem()
        with self._lock:
            scheduler.polled(record, arrivals, now, timed_out=result.timed_out, taken=result.is_taken)
            self._total_served = min(self._total_served + len(arrivals), self._total_requested)
        return arrivals

    def _arrivals(self, result: TaskResult) -> list[Arrival]:
        return [self._arrival(received, result.task.record) for received in result.messages]

    def _on_failed_receive(self, record: Record, error: JmsClientError, *, has_messages: bool) -> None:
        if has_messages:
            self._doubt_transaction(record, error)
        else:
            self._recover_session(record, error)
        with self._lock:
            self._scheduler.slow_down()
        if not self._is_backing_off:  # the other polls in progress probably fail too
            self._fail(error)
