"""The receiver for read ahead. It fetches and acknowledges non-persistent messages in batches, before it delivers them.

JMS cannot show a message's delivery mode without receiving it, and a commit consumes every message that a session has received.
Batches therefore begin only after a run of non-persistent messages, and a persistent message suspends batching for a while. If a
persistent message arrives within a batch:

- With a profile's `individual_acknowledge`, the earlier messages are acknowledged. The persistent message returns to the broker
  without an increase of its delivery count.
- Otherwise the whole batch is delivered unsettled, and commits once all its messages are accepted. After a rollback, the accepted
  messages are received again and dropped.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import takewhile
from typing import Any

from cachetools import LRUCache

from jmsclient.errors import JmsClientError
from jmsclient.message import Content
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_jvm.codec.decoding import Received
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.base import MAX_BATCH, identity, may_have_taken_message
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import HOLDING
from jmsclient_jvm.receivers.settling import Record, SettlingReceiver
from jmsclient_jvm.receivers.slot_pool import IDLE_TIMEOUT, SlotPool
from jmsclient_jvm.receivers.ties import HasConsumer, SourceAccess
from jmsclient_jvm.slot import ConsumerSlot, PrefetchingSlot

INITIAL_SINGLE_RECEIVES = 16
"""The number of non-persistent messages that are received one by one at the start, and after an idle period."""
SINGLE_RECEIVES_AFTER_PERSISTENT = 100


class ReadAheadReceiver(SettlingReceiver):
    """Receives non-persistent messages in batches. Each persistent message keeps a session, as in `PooledReceiver`.

    Batches use a second connection if the Java client can prefetch.
    """

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        limit = context.max_sessions if self._source_outlives_consumers else 1
        self._pool = SlotPool(context, self, self._ledger, self._lock, limit)
        self._may_prefetch = False
        self._prefetching: Record | None = None
        """The session on the second connection. It is closed instead of becoming free."""
        self._has_recent_delivery = False
        """Whether the second connection has delivered a message since the last check for idleness."""
        self._singles_remaining = INITIAL_SINGLE_RECEIVES
        """The number of further non-persistent messages that must arrive before batches begin."""
        self._mixed_batches: dict[Record, list[Content]] = {}
        """The unsettled batches that end in a persistent message."""
        self._accepted: LRUCache[object, bool] = LRUCache(maxsize=10 * MAX_BATCH)
        """The accepted messages of the batches in `_mixed_batches`, until they are committed. Guarded by the lock."""

    @property
    def read_ahead_note(self) -> str:  # type: ignore[override]
        if remaining := self._singles_remaining:
            path = f"Messages are fetched one by one until {remaining} more non-persistent ones have arrived, then in batches"
        else:
            path = "Messages are fetched and acknowledged in batches"
        prefetch = "with" if self._may_prefetch or self._context.prefetches else "without"
        return f"{path}, {prefetch} the Java client's prefetch. {super().read_ahead_note}".rstrip()

    def open(self) -> None:
        super().open()
        admits_more = self.ties.access in (SourceAccess.OPEN, SourceAccess.UNKNOWN)
        self._may_prefetch = self.spec.kind == "queue" and admits_more and self._can_use_second_connection()
        if self._may_prefetch and self._context.profile.individual_acknowledge:
            self._singles_remaining = 0

    def _record_outcome(self, arrivals: Sequence[Arrival], *, is_consumed: bool) -> None:
        if self._mixed_batches and is_consumed:
            for arrival in arrivals:
                if arrival.tag in self._mixed_batches and not arrival.settled and arrival.content.header("message_id"):
                    self._accepted[identity(arrival.content)] = True
        super()._record_outcome(arrivals, is_consumed=is_consumed)

    def dispose(self) -> None:
        self.is_disposed = True
        for record in tuple(self._mixed_batches):  # roll back here, so that the accepted messages are dropped
            while record.state is HOLDING:
                with self._lock:
                    self._ledger.settle(record, is_consumed=False)
            self._finish(record)
        self._stop_prefetching()
        super().dispose()
        self._pool.closed()

    def _can_fetch(self) -> bool:
        # Some clients keep prefetched messages until the commit, so later messages would overtake them.
        if self._prefetching is not None:
            return self._prefetching not in self._mixed_batches
        return self._pool.can_take

    def _fetch(self) -> None:
        if self.ties.keeps_consumers and self._prefetching is None:
            self._may_prefetch = False
            self._pool.restrict_to_owner()
        if not self._singles_remaining and self._may_prefetch and self._prefetching is None:
            self._start_prefetching()
        if (record := self._prefetching or self._pool.take()) is None:
            return
        slot = record.session
        with slot.lock:
            batch = self._receive_batch(slot, 1 if self._singles_remaining else self._batch_size())
            failure = self._decoder.failure
            if failure is not None and may_have_taken_message(self._context.translate(failure)):
                raise failure
            if not batch:
                slot.commit()
                self._close_other_consumers(record)
            elif batch[-1][0].persistent and not self._was_accepted(batch[-1]):
                self._suspend_batching(record, batch)
            else:
                self._singles_remaining = max(0, self._singles_remaining - len(batch))
                self._has_recent_delivery = True
                self._take(slot, batch)

    def _receive_batch(self, slot: ConsumerSlot, limit: int) -> list[Received]:
        batch = self._decoder.receive_non_persistent(self._next_consumer(slot), limit, acknowledge=slot.acknowledges_individually)
        if batch and not slot.is_transacted:
            slot.work.last_message = self._decoder.last_message
        return batch

    def _take(self, slot: ConsumerSlot, batch: list[Received]) -> None:
        slot.commit()
        self._deliver_settled(self._without_accepted(batch))

    def _suspend_batching(self, record: Record, batch: list[Received]) -> None:
        """Suspend batching, and deliver a batch whose last message is persistent."""
        self._singles_remaining = SINGLE_RECEIVES_AFTER_PERSISTENT
        slot = record.session
        if slot.acknowledges_individually:
            self._take(slot, batch[:-1])
            self._stop_prefetching()
            return
        batch = self._without_accepted(batch)
        if len(batch) > 1 or record is self._prefetching:
            self._mixed_batches[record] = [content for content, _ in batch]
        if record is not self._prefetching:
            self.ties.received(batch[-1][0], time.monotonic())
            self._pool.advance()
        self._hold(record, len(batch))
        self._close_after_receive(slot)
        arrivals = [self._arrival(received, record) for received in batch]
        for arrival in arrivals:
            # Mark every message of the batch as persistent, so that read ahead does not acknowledge it before it is processed.
            arrival.persistent = True
        self._push(arrivals)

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
        if self._context.sessions.has_shortage:
            self._pool.shrink()

    def _recover(self, error: JmsClientError) -> None:
        self._singles_remaining = max(self._singles_remaining, INITIAL_SINGLE_RECEIVES)
        if self._prefetching is not None:
            self._stop_prefetching()
        else:
            super()._recover(error)

    def _detach(self) -> None:
        if self._prefetching not in self._mixed_batches:
            self._stop_prefetching()
            super()._detach()

    def _start_prefetching(self) -> None:
        self._close_other_consumers(None)
        individual = self._context.profile.individual_acknowledge
        slot = self._open_prefetching_slot(individual[0] if individual else self._context.receive_mode)
        if slot is None:
            self._may_prefetch, self._singles_remaining = False, INITIAL_SINGLE_RECEIVES
            return
        with self._lock:
            self._prefetching = self._ledger.add(slot, time.monotonic())
            self._ledger.begin_poll(self._prefetching)
        self.executor.post_later(IDLE_TIMEOUT, self._close_prefetching_if_idle)

    def _close_prefetching_if_idle(self) -> None:
        """Close an idle second connection, which also frees the messages that the client holds for a stalled application."""
        record = self._prefetching
        if record is None:
            return
        if self._has_recent_delivery or record in self._mixed_batches:
            self._has_recent_delivery = False
            self.executor.post_later(IDLE_TIMEOUT, self._close_prefetching_if_idle)
        else:
            self._singles_remaining = INITIAL_SINGLE_RECEIVES
            self._stop_prefetching()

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
