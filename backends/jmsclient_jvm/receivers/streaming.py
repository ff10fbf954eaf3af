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

from collections.abc import Sequence
from itertools import takewhile

from cachetools import LRUCache

from jmsclient.errors import DestinationPausedError, JmsClientError
from jmsclient.message import Content
from jmsclient.transport.contract import Arrival, Outcome, ReceiverSpec, Sink
from jmsclient_jvm.codec.decoding import Received
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.base import CONSUMING_VERBS, MAX_BATCH
from jmsclient_jvm.receivers.pooled import IDLE_TIMEOUT, PooledReceiver
from jmsclient_jvm.slot import ConsumerSlot

INITIAL_SINGLE_RECEIVES = 16
"""The number of non-persistent messages that are received one by one at the start, and after an idle period."""
SINGLE_RECEIVES_AFTER_PERSISTENT = 100


class StreamingReceiver(PooledReceiver):
    """Receives non-persistent messages in batches. Persistent messages are received one by one, as in `PooledReceiver`.

    Batches use a second connection if the Java client can prefetch.
    """

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        # Use separate sessions, so that acknowledging a non-persistent message never waits for the commit of a persistent message.
        self._shares_session = False
        self._may_prefetch = False
        self._prefetching_slot: ConsumerSlot | None = None
        self._has_recent_delivery = False
        """Whether the second connection has delivered a message since the last check for idleness."""
        self._singles_remaining = INITIAL_SINGLE_RECEIVES
        """The number of further non-persistent messages that must arrive before batches begin."""
        self._mixed_batches: dict[ConsumerSlot, list[Content]] = {}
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
        self._may_prefetch = self.spec.kind == "queue" and self._can_use_second_connection()
        if self._may_prefetch and self._context.profile.individual_acknowledge:
            self._singles_remaining = 0

    def dispose(self) -> None:
        for slot in tuple(self._mixed_batches):
            with self._lock:
                slot.work.has_releases |= bool(slot.work.unsettled)
                self._finishing[slot] = self.executor
            self._finish(slot)
        self._stop_prefetching()
        super().dispose()

    def _record_outcome(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if self._mixed_batches and outcome.verb in CONSUMING_VERBS:
            for arrival in arrivals:
                if arrival.tag in self._mixed_batches and not arrival.settled and arrival.content.header("message_id"):
                    self._accepted[_identity(arrival.content)] = True
        super()._record_outcome(arrivals, outcome)

    def _can_fetch(self) -> bool:
        # Some clients keep prefetched messages until the commit, so later messages would overtake them.
        if self._prefetching_slot is not None:
            return self._prefetching_slot not in self._mixed_batches
        return super()._can_fetch()

    def _fetch(self) -> None:
        if not self._singles_remaining and self._may_prefetch and self._prefetching_slot is None:
            self._start_prefetching()
        slot = self._prefetching_slot or self._current or self._next_slot()
        if slot is None:
            return
        with slot.lock:
            batch = self._receive_batch(slot, 1 if self._singles_remaining else self._batch_size())
            failure = self._decoder.failure
            if failure is not None and not isinstance(self._context.translate(failure), DestinationPausedError):
                raise failure  # the transaction may hold a message that could not be read
            if not batch:
                slot.commit()
                self._close_other_consumers(slot)
            elif batch[-1][0].persistent and not self._was_accepted(batch[-1]):
                self._suspend_batching(slot, batch)
            else:
                self._singles_remaining = max(0, self._singles_remaining - len(batch))
                self._has_recent_delivery = True
                self._take(slot, batch)

    def _receive_batch(self, slot: ConsumerSlot, limit: int) -> list[Received]:
        if slot.consumer is None:
            slot.consumer = self._create_consumer(slot.session)
        batch = self._decoder.receive_non_persistent(slot.consumer, limit, acknowledge=slot.acknowledges_individually)
        if batch and not slot.is_transacted:
            slot.work.last_message = self._decoder.last_message
        return batch

    def _take(self, slot: ConsumerSlot, batch: list[Received]) -> None:
        slot.commit()
        self._deliver_settled(self._without_accepted(batch))

    def _suspend_batching(self, slot: ConsumerSlot, batch: list[Received]) -> None:
        """Suspend batching, and deliver a batch whose last message is persistent."""
        self._singles_remaining = SINGLE_RECEIVES_AFTER_PERSISTENT
        if slot.acknowledges_individually:
            self._take(slot, batch[:-1])
            self._stop_prefetching()
            return
        batch = self._without_accepted(batch)
        if len(batch) > 1 or slot is self._prefetching_slot:
            self._mixed_batches[slot] = [content for content, _ in batch]
        self._add_unsettled(slot, len(batch))
        arrivals = [self._arrival(received, slot) for received in batch]
        for arrival in arrivals:
            # Mark every message of the batch as persistent, so that read ahead does not acknowledge it before it is processed.
            arrival.persistent = True
        self._push(arrivals)

    def _was_accepted(self, received: Received) -> bool:
        content, count = received
        with self._lock:
            return count != 1 and _identity(content) in self._accepted

    def _without_accepted(self, batch: list[Received]) -> list[Received]:
        return [received for received in batch if not self._was_accepted(received)] if self._accepted else batch

    def _end_work(self, slot: ConsumerSlot) -> None:
        is_released = slot.work.has_releases
        super()._end_work(slot)
        if is_released and slot in self._mixed_batches:
            self._drop_accepted(slot)

    def _drop_accepted(self, slot: ConsumerSlot) -> None:
        """Receive and commit the leading messages of a rolled back batch that the application had already accepted.

        Otherwise another consumer would receive those messages again.
        """
        with self._lock:
            remaining = len(list(takewhile(lambda content: _identity(content) in self._accepted, self._mixed_batches[slot])))
        while remaining and (batch := self._receive_batch(slot, remaining)):
            if self._decoder.failure is not None or not all(map(self._was_accepted, batch)):
                slot.rollback()
                break
            slot.commit()
            remaining -= len(batch)
        if self._source_outlives_consumers:
            slot.close_consumer()

    def _reuse(self, slot: ConsumerSlot) -> None:
        if slot is not self._prefetching_slot:
            self._mixed_batches.pop(slot, None)
            super()._reuse(slot)
            return
        self._stop_prefetching()
        with self._lock:
            del self._finishing[slot], self._mixed_batches[slot]

    def _recover(self, error: JmsClientError) -> None:
        self._singles_remaining = max(self._singles_remaining, INITIAL_SINGLE_RECEIVES)
        if self._prefetching_slot is not None:
            self._stop_prefetching()
        else:
            super()._recover(error)

    def _free_buffered_messages(self) -> None:
        if self._prefetching_slot is not None and self._prefetching_slot not in self._mixed_batches:
            self._prefetching_slot.close_consumer()
        super()._free_buffered_messages()

    def _detach(self) -> None:
        if self._prefetching_slot not in self._mixed_batches:
            self._stop_prefetching()
            super()._detach()

    def _start_prefetching(self) -> None:
        self._close_other_consumers(None)
        individual = self._context.profile.individual_acknowledge
        self._prefetching_slot = slot = self._open_prefetching_slot(individual[0] if individual else self._context.receive_mode)
        if slot is None:
            self._may_prefetch, self._singles_remaining = False, INITIAL_SINGLE_RECEIVES
        else:
            self.executor.post_later(IDLE_TIMEOUT, self._close_prefetching_if_idle)

    def _close_prefetching_if_idle(self) -> None:
        """Close an idle second connection, which also frees the messages that the client holds for a stalled application."""
        slot = self._prefetching_slot
        if slot is None:
            return
        if self._has_recent_delivery or slot in self._mixed_batches:
            self._has_recent_delivery = False
            self.executor.post_later(IDLE_TIMEOUT, self._close_prefetching_if_idle)
        else:
            self._singles_remaining = INITIAL_SINGLE_RECEIVES
            self._stop_prefetching()

    def _stop_prefetching(self) -> None:
        if (slot := self._prefetching_slot) is not None:
            slot.close()
            # Clear the attribute only after the close. Otherwise a poll on the main connection could overtake the messages that the
            # Java client had prefetched.
            self._prefetching_slot = None


def _identity(content: Content) -> object:
    """Return a key that identifies a message. IBM MQ lets senders choose ids, so the id alone may not be unique."""
    return content.header("message_id"), content.header("timestamp"), content.header("persistent")
