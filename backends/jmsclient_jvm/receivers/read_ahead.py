"""The receiver for read ahead, which acknowledges non-persistent messages before it delivers them.

JMS cannot show a message's delivery mode without receiving it, and a commit consumes every message that a session has received.
Messages are therefore received one by one, until `PrefetchPolicy` has seen a run of non-persistent ones. They then arrive in
batches, on a second connection if the Java client can prefetch. If a persistent message arrives within a batch:

- With a profile's `individual_acknowledge`, the earlier messages are acknowledged. The persistent message returns to the broker
  without an increase of its delivery count.
- Otherwise the whole batch is delivered unsettled, and commits once all its messages are accepted. After a rollback, the accepted
  messages are received again and dropped.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any

import jpype
from cachetools import LRUCache

from jmsclient.errors import JmsClientError
from jmsclient.message import Content
from jmsclient.transport.capabilities import GROUP_ID
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_jvm.codec.decoding import Received
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.executor import SerialExecutor
from jmsclient_jvm.receivers.base import MAX_BATCH, identity, may_have_taken_message
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import HOLDING, POLLING
from jmsclient_jvm.receivers.pooled import PooledReceiver
from jmsclient_jvm.receivers.prefetch_policy import LATER_RUN, PERIOD, PrefetchPolicy
from jmsclient_jvm.receivers.settling import Record
from jmsclient_jvm.receivers.ties import HasConsumer, SourceAccess
from jmsclient_jvm.slot import ConsumerSlot, PrefetchingSlot

CHECK_INTERVAL = 0.2
BACKLOG = 24
"""The number of messages without an empty poll from which the next receive overlaps a message's commit."""
SLOW_RECEIVE = 0.0015
"""The seconds per message from which batches are so short that overlapping commits are faster."""
SWITCH_ROUND_TRIPS = 32
"""The time that it takes to start and end a prefetch."""


class ReadAheadReceiver(PooledReceiver):
    """Reads ahead in the source's order. Each persistent message keeps a session."""

    has_session_per_message = False

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        self._policy = PrefetchPolicy()
        self._may_prefetch = False
        self._prefetching: Record | None = None
        """The session on the second connection. It is closed instead of becoming free."""
        self._tied_for = 0.0
        """The number of further messages that must come from one consumer, because of message groups or an exclusive queue."""
        self._backlog = 0
        self._fastest_receive = math.inf
        self._committer = SerialExecutor(context, "committer")
        self._commit_lock = threading.Lock()  # held while a thread works through `_committing`
        self._committing: deque[tuple[Record, list[Received]]] = deque()
        """The messages whose commits overlap the next receives. They commit in order, and a failure rolls the later ones back."""
        self._commit_error: Exception | None = None
        self._mixed_batches: dict[Record, list[Content]] = {}
        """The unsettled batches that end in a persistent message."""
        self._accepted: LRUCache[object, bool] = LRUCache(maxsize=10 * MAX_BATCH)
        """The accepted messages of the batches in `_mixed_batches`, until they are committed. Guarded by the lock."""

    @property
    def read_ahead_note(self) -> str:  # type: ignore[override]
        if remaining := self._policy.singles_remaining:
            path = f"Messages are fetched one by one until {remaining} more non-persistent ones have arrived, then in batches"
        elif self._gains_from_runs() and not self._policy.size:
            path = "Messages are fetched one by one until the application takes them quickly, then in batches"
        else:
            path = "Messages are fetched and acknowledged in batches"
        prefetch = "with" if self._may_prefetch or self._context.prefetches else "without"
        return f"{path}, {prefetch} the Java client's prefetch. {super().read_ahead_note}".rstrip()

    def open(self) -> None:
        super().open()
        admits_more = self.ties.access in (SourceAccess.OPEN, SourceAccess.UNKNOWN)
        self._may_prefetch = self.spec.kind == "queue" and admits_more and self._can_use_second_connection()
        self._policy.is_fixed = self._may_prefetch and self._context.profile.needs_fixed_prefetch(self._context.factory)
        traits = None if self.spec.consumers else self._source_traits(self._ledger.records[0].session.session)
        if traits and traits.max_consumers == 1:
            self._tied_for = math.inf

    def withdraw(self) -> int:
        if not self._committing:
            return super().withdraw()
        with self._lock:  # leave the demand for the later commits, and for one poll
            count = max(0, self._total_requested - self._total_served - len(self._committing))
            self._total_served += count
        return count

    def _record_outcome(self, arrivals: Sequence[Arrival], *, is_consumed: bool) -> None:
        if self._mixed_batches and is_consumed:
            for arrival in arrivals:
                if arrival.tag in self._mixed_batches and not arrival.settled and arrival.content.header("message_id"):
                    self._accepted[identity(arrival.content)] = True
        super()._record_outcome(arrivals, is_consumed=is_consumed)

    def dispose(self) -> None:
        self._end_commit()
        self._committer.release_thread()
        self.is_disposed = True
        for record in tuple(self._mixed_batches):  # roll back here, so that the accepted messages are dropped
            while record.state is HOLDING:
                with self._lock:
                    self._ledger.settle(record, is_consumed=False)
            self._finish(record)
        self._stop_prefetching()
        super().dispose()

    def _can_fetch(self) -> bool:
        # Some clients keep prefetched messages until the commit, so later messages would overtake them.
        if self._prefetching is not None:
            return self._prefetching not in self._mixed_batches
        has_session = self._pool.has_free_session and len(self._committing) < 3 if self._committing else self._pool.can_take
        return has_session and self._total_requested - self._total_served > len(self._committing)

    def _fetch(self) -> None:
        if self.ties.keeps_consumers and self._prefetching is None:
            self._end_commit()
            self._may_prefetch, self._policy.size = False, None
            self._pool.restrict_to_owner()
        self._adjust_prefetch()
        is_single = self._receives_singly()
        if not is_single or self._tied_for:
            self._end_commit()
        self._check_commit()
        if self._total_requested <= self._total_served or (record := self._prefetching or self._pool.take()) is None:
            return
        slot, limit = record.session, 1 if is_single else self._batch_size()
        with slot.lock:
            started_at = time.monotonic()
            batch = self._receive_batch(slot, limit)
            self._check_batch(self._decoder.failure)
            self._observe(batch, limit)
            if batch and is_single and not self._must_keep(batch):
                self._fastest_receive = min(self._fastest_receive, time.monotonic() - started_at)
                if self._begin_commit(record, batch):
                    return
            self._end_commit()
            if not batch:
                slot.commit()
                self._close_other_consumers(record)
            elif self._must_keep(batch):
                self._keep(record, batch)
            else:
                self._check_commit()  # this message must not overtake one that is returning to the broker
                self._commit_and_deliver(slot, batch)

    def _receives_singly(self) -> bool:
        if self._gains_from_runs():
            return not self._policy.size
        is_slow = self._fastest_receive > SLOW_RECEIVE and not self._context.profile.overfetches_after_timeout
        return bool(self._policy.singles_remaining) or (
            is_slow and self._may_overlap() and not self._context.sessions.has_met_limit
        )

    def _receive_batch(self, slot: ConsumerSlot, limit: int) -> list[Received]:
        batch = self._decoder.receive_non_persistent(self._next_consumer(slot), limit, acknowledge=slot.acknowledges_individually)
        if batch and not slot.is_transacted:
            slot.work.last_message = self._decoder.last_message
        return batch

    def _check_batch(self, failure: Exception | None) -> None:
        if failure is not None and may_have_taken_message(self._context.translate(failure)):
            raise failure

    def _observe(self, batch: list[Received], limit: int) -> None:
        messages = [content for content, _ in batch]
        self._backlog = self._backlog + len(batch) if batch else 0
        keeps_groups = self._context.reserves_groups and self.ties.plan.ordered
        has_group = keeps_groups and any(each.properties().get(GROUP_ID) is not None for each in messages)
        self._tied_for = max(self._tied_for - len(batch), LATER_RUN if has_group else 0)
        receivers = 1 if self._tied_for else min(self.spec.concurrency, self.ties.plan.handlers)
        self._policy.break_even = SWITCH_ROUND_TRIPS * receivers if self._gains_from_runs() else 0
        self._policy.received(messages, limit, time.monotonic())

    # -- taking non-persistent messages -------------------------------------------------------------------------------

    def _commit_and_deliver(self, slot: ConsumerSlot, batch: list[Received]) -> None:
        started_at = time.monotonic()
        slot.commit()
        seconds = time.monotonic() - started_at if slot.is_transacted else self._fastest_receive  # `acknowledge` may not wait
        self._policy.round_trip = min(1.1 * self._policy.round_trip + 1e-6, seconds)  # forget an unusually quick commit
        self._deliver_settled(self._without_accepted(batch))

    def _may_overlap(self) -> bool:
        """Return whether another session may receive the next message during a commit."""
        ties, context = self.ties, self._context
        if self._backlog < BACKLOG or self.spec.concurrency > 1 or context.prefetches or context.sessions.is_contended:
            return False
        may_be_exclusive = ties.access is SourceAccess.UNKNOWN and ties.plan.batch == 1
        return self._pool.limit > 1 and not (self._tied_for or ties.keeps_consumers or may_be_exclusive)

    def _begin_commit(self, record: Record, batch: list[Received]) -> bool:
        """Leave the commit to another thread, and return True, if another session can receive meanwhile."""
        if self._batch_size() == 1 or not self._may_overlap():
            return False
        sessions = 2 if self._may_prefetch and not self._policy.singles_remaining else 3
        if len(self._committing) + 1 < sessions and not self._ledger.free and self._pool.can_grow:
            self._pool.grow(is_needed=False)
        if not (self._committing or self._ledger.free):
            return False
        record.session.hold(self._decoder)
        self._pool.advance()
        self._close_after_receive(record.session)
        try:
            if self._ledger.free and (following := self._pool.take()) is not None:
                self._consumer_of(following.session)
        except Exception:  # noqa: BLE001  # the source admits no further consumer, or the next poll reports the error
            self._tied_for = 10 * LATER_RUN
            self._pool.put_back()
        self._committing.append((record, batch))
        self._committer.post(self._end_commit)
        return True

    def _end_commit(self) -> None:
        """Commit and deliver the messages of `_begin_commit`, or wait for the thread that is doing so."""
        with self._commit_lock:
            while self._committing:
                record, batch = self._committing[0]
                with record.session.lock:
                    try:
                        if self._commit_error is None:
                            self._commit_and_deliver(record.session, batch)
                    except Exception as error:  # noqa: BLE001  # the next poll reports the error
                        self._commit_error = self._diagnose(error)
                    if self._commit_error is not None:
                        self._abort(record.session, Occasion.ROLLBACK)
                with self._lock:
                    self._ledger.end_poll(record, 0, time.monotonic())
                    self._committing.popleft()
                self.resume()

    def _check_commit(self) -> None:
        if (error := self._commit_error) is not None:
            self._end_commit()
            self._commit_error = None
            raise error

    def _end_demand(self, requested: int) -> None:
        self._end_commit()
        super()._end_demand(requested)

    # -- keeping a batch that ends in a persistent message ------------------------------------------------------------

    def _must_keep(self, batch: list[Received]) -> bool:
        return batch[-1][0].persistent and not self._was_accepted(batch[-1])

    def _keep(self, record: Record, batch: list[Received]) -> None:
        slot = record.session
        if slot.acknowledges_individually:
            self._commit_and_deliver(slot, batch[:-1])
            self._stop_prefetching()
            return
        arrivals = self._kept_arrivals(record, batch)
        if record is not self._prefetching:
            self.ties.received(batch[-1][0], time.monotonic())
            self._pool.advance()
        self._hold(record, len(arrivals))
        self._close_after_receive(slot)
        self._push(arrivals)

    def _kept_arrivals(self, record: Record, batch: list[Received]) -> list[Arrival]:
        arrivals = [self._arrival(received, record) for received in self._without_accepted(batch)]
        if len(arrivals) > 1 or record is self._prefetching:
            self._mixed_batches[record], record.bypasses_pump = [arrival.content for arrival in arrivals], True
        for arrival in arrivals:
            # Mark every message of the batch as persistent, so that read ahead does not acknowledge it before it is processed.
            arrival.persistent = True
        return arrivals

    def _was_accepted(self, received: Received) -> bool:
        content, count = received
        with self._lock:
            return count != 1 and identity(content) in self._accepted

    def _without_accepted(self, batch: list[Received]) -> list[Received]:
        return [received for received in batch if not self._was_accepted(received)] if self._accepted else batch

    def _end_transaction(self, record: Record) -> None:
        super()._end_transaction(record)
        if record.has_releases and record in self._mixed_batches:
            self._drop_accepted(record)

    def _drop_accepted(self, record: Record) -> None:
        """Receive and commit the leading messages of a rolled back batch that the application had already accepted.

        Otherwise another consumer would receive those messages again.
        """
        slot = record.session
        with self._lock:
            remaining = len(list(takewhile(lambda content: identity(content) in self._accepted, self._mixed_batches[record])))
        while remaining and (batch := self._receive_batch(slot, remaining)):
            if self._decoder.failure is not None or not all(map(self._was_accepted, batch)):
                slot.rollback()
                break
            slot.commit()
            remaining -= len(batch)
        self._close_consumer(slot, Occasion.IDLENESS)

    def _reuse(self, record: Record) -> None:
        if record is self._prefetching:
            self._stop_prefetching()
            del self._mixed_batches[record]
        else:
            self._mixed_batches.pop(record, None)
            super()._reuse(record)

    def _recover(self, error: JmsClientError) -> None:
        self._end_commit()
        self._policy.interrupt()
        if self._prefetching is not None:
            self._stop_prefetching()
        else:
            super()._recover(error)

    def _detach(self) -> None:
        self._end_commit()
        if self._prefetching not in self._mixed_batches:
            self._stop_prefetching()
            super()._detach()

    # -- the Java client's prefetch -----------------------------------------------------------------------------------

    def _gains_from_runs(self) -> bool:
        """Return whether batches wait for the policy's `size`. Otherwise a run of non-persistent messages is enough."""
        return self._may_prefetch

    def _update_policy(self) -> None:
        if self._gains_from_runs() and self.spec.buffer and self._prefetching not in self._mixed_batches:
            self._policy.update(self.spec.buffer, time.monotonic(), keeps_consumer=self._tied_for > 0)

    def _adjust_prefetch(self) -> None:
        """Start, resize or end the prefetch."""
        self._update_policy()
        size, buffer, record = self._policy.size, self.spec.buffer, self._prefetching
        if not (self._may_prefetch and buffer) or size == (record and record.session.prefetch):
            return
        self._end_commit()
        individual = self._context.profile.individual_acknowledge
        slot = size and self._open_prefetching_slot(individual[0] if individual else self._context.receive_mode, size)
        # Another process may get the groups of a consumer that closes, so let their messages finish first.
        deadline = time.monotonic() + PERIOD
        while slot and self._tied_for and (buffer.queue or buffer.checked_out) and time.monotonic() < deadline:
            time.sleep(0.005)
        self._stop_prefetching()
        if slot:
            self._close_other_consumers(None)
            with self._lock:
                self._prefetching = self._ledger.add(slot, time.monotonic())
                self._ledger.begin_poll(self._prefetching)
            self.executor.post_later(CHECK_INTERVAL, self._check_prefetch)
        elif size:
            self._may_prefetch = False
            self._policy.interrupt()
        self._policy.restart(buffer, time.monotonic())

    def _check_prefetch(self) -> None:
        """Let the prefetch end even while a stalled application requests nothing."""
        if (record := self._prefetching) is not None and record.state is POLLING and not self.is_closed:
            self._adjust_prefetch()
            self.executor.post_later(CHECK_INTERVAL, self._check_prefetch)

    def _retire_consumer(self, slot: ConsumerSlot) -> None:
        if slot.prefetch and slot.consumer is not None and self._backlog and (self.spec.concurrency == 1 or self._tied_for):
            with suppress(jpype.JException, TypeError):  # the connection is lost, or the client is wrapped
                self._context.profile.prepare_ordered_close(slot.session, slot.consumer, self._source, self._policy.limit)
        super()._retire_consumer(slot)

    def _successor(self, session: Any, holder: HasConsumer) -> Any:
        """Open the successor of a prefetching consumer on the main connection, where it takes no message until it is polled."""
        if not isinstance(holder, PrefetchingSlot):
            return super()._successor(session, holder)
        slot = next(record.session for record in tuple(self._ledger.records) if record.session is not holder)
        with slot.lock:
            slot.consumer = slot.consumer or super()._successor(slot.session, slot)
        return None

    def _stop_prefetching(self) -> None:
        if (record := self._prefetching) is not None:
            self._retire_consumer(record.session)
            record.session.close()
            # Clear the attribute only after the close. Otherwise a poll on the main connection could overtake the messages that the
            # Java client had prefetched.
            with self._lock:
                self._finishing.pop(record, None)
                self._ledger.remove(record)
                self._prefetching = None
