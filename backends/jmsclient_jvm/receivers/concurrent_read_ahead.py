"""The receiver for read ahead if a trigger runs several messages at once, in any order.

It receives like a `ConcurrentReceiver`, but the pump commits non-persistent messages before it returns them. While a single
consumer is faster or required, the scheduler gets no demand, and `ReadAheadReceiver` fetches instead.
"""

from __future__ import annotations

import time
from functools import partial

from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import Arrival
from jmsclient_jvm.receivers.concurrent import ConcurrentReceiver
from jmsclient_jvm.receivers.pump import TaskResult
from jmsclient_jvm.receivers.read_ahead import ReadAheadReceiver
from jmsclient_jvm.receivers.settling import Record


class ConcurrentReadAheadReceiver(ConcurrentReceiver, ReadAheadReceiver):
    """Reads ahead on several sessions at once."""

    _is_parallel = True
    _is_serial = False
    """Whether a single consumer fetches. Both flags are False while the last parallel operations end."""

    def open(self) -> None:
        super().open()
        self._open_pump.takes = True

    def _group_size(self) -> int:
        return 1  # a non-persistent message must not wait for a group's commit

    def _gains_from_runs(self) -> bool:
        # A client that overfetches has many messages in transit during a batch, even without its prefetch.
        return super()._gains_from_runs() or (self._context.profile.overfetches_after_timeout and not self.ties.keeps_consumers)

    def _can_fetch(self) -> bool:
        return not self._is_serial or super()._can_fetch()

    def _has_work(self) -> bool:
        return super()._has_work() or (self._has_demand() and not self._may_poll())

    def _may_poll(self) -> bool:
        rolls_back = any(record.has_releases and record.ending for record in tuple(self._mixed_batches))
        return self._is_parallel and not (self._tied_for or rolls_back)

    def _can_grow(self) -> bool:
        """Allow two sessions per handler, and more for persistent messages."""
        records, capacity, buffer = self._ledger.records, self.spec.concurrency, self.spec.buffer
        limit = max(2 * self.ties.plan.handlers, 0 if self.spec.group_size else capacity)
        if len(records) >= limit and not all(record.is_empty for record in records):
            limit += capacity + (len(buffer.checked_out) if buffer else capacity)
        return len(records) < limit and super()._can_grow()

    def _open_session(self, needed: float) -> None:
        super()._open_session(0 if all(record.is_empty for record in tuple(self._ledger.records)) else needed)

    def _hold(self, record: Record, count: int) -> None:
        record.bypasses_pump = True
        super()._hold(record, count)

    def _finish_and_report(self, record: Record) -> None:
        if record.has_releases and record in self._mixed_batches:  # no other session may receive its accepted messages again
            self._when(lambda: self._scheduler.has_stopped_polling, partial(super()._finish_and_report, record))
        else:
            super()._finish_and_report(record)

    def _recover(self, error: JmsClientError) -> None:
        self._policy.interrupt()
        if self._is_serial:
            ReadAheadReceiver._recover(self, error)

    def _poll(self) -> None:
        if not self.is_closed:
            self._choose_mode()
        with self._lock:
            is_due = self._is_serial and self._has_demand()
        if is_due:
            self._attempt(partial(ReadAheadReceiver._fetch, self))
            self._choose_mode()
            if not self._scheduler.is_idle:
                self._open_pump.wake()  # so that the next batch does not wait for the commit of a persistent message
        super()._poll()

    def _choose_mode(self) -> None:
        policy, scheduler = self._policy, self._scheduler
        if self._is_parallel:
            policy.round_trip = min(policy.round_trip, self._open_pump.fastest_commit)
            self._update_policy()
            in_batches = not (policy.singles_remaining or self._gains_from_runs())
            scheduler.batch_size = self._batch_size() // len(self._ledger.records) if in_batches else 1
        has_one_consumer = self._tied_for or self._pool.only is not None or self.ties.limit(time.monotonic()) == 1
        if not (has_one_consumer or policy.size):
            if self._is_serial:
                self._pool.put_back()
                self._close_other_consumers(None)
            if not self._is_parallel:
                self._is_serial, self._is_parallel = False, True
                self._dispatch()
        elif not self._is_serial:
            with self._lock:
                self._is_parallel, is_idle = False, scheduler.is_idle
                if is_idle and self.ties.consumers > 1:
                    scheduler.neglected()  # closes the consumers in parallel
                self._is_serial = scheduler.is_idle
                for record in self._ledger.records:
                    record.bypasses_pump = not record.is_empty
            self._dispatch()

    def _record(self, result: TaskResult) -> list[Arrival]:
        batch, slot = result.messages, result.task.record.session
        # The pump has not committed a batch that ended in an error, or in a persistent message that was accepted before.
        if batch and not (result.is_taken or self._must_keep(batch)):
            try:
                self._check_batch(result.receive_error)
                slot.hold(self._open_pump.decoder_of(slot))
                slot.commit()
                result = result._replace(is_taken=True)
            except Exception as error:  # noqa: BLE001  # the error is handled as a failed receive
                result = result._replace(messages=[], receive_error=error)
        return super()._record(result)

    def _arrivals(self, result: TaskResult) -> list[Arrival]:
        self._observe(batch := result.messages, result.task.limit)
        if result.is_taken or not batch:
            return [self._arrival(received, settled=True) for received in self._without_accepted(batch)]
        return self._kept_arrivals(result.task.record, batch)
