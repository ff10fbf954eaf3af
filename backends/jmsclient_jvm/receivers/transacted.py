"""The transaction of a transacted session and its receivers, which share one JMS session and one executor."""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import jpype

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import JmsClientError, TransactionRolledBackError
from jmsclient.transport.contract import Arrival, Outcome, ReceiverSpec, Sink
from jmsclient_jvm.receivers.base import CONSUMING_VERBS, PollingReceiver, may_have_taken_message
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ties import STANDBY_INTERVAL, ConsumerRefusedError
from jmsclient_jvm.session_supply import RETRY_INTERVAL, SHARE_INTERVAL
from jmsclient_jvm.slot import Slot

SHARED_POLL_MILLISECONDS = 10
"""The timeout of one poll if the session has several receivers. It is short because they share one thread."""
_FROM_AMQP = ("JMS_AMQP_", "NATIVE_MESSAGE_ID")
"""Prefixes of the properties that a broker adds to a message from an AMQP sender, which chooses its own ids."""
SPREAD_INTERVAL = 0.01
"""Seconds between checks whether the other receivers of a pool have their consumers."""


class Transaction:
    """Ensures that a commit consumes only accepted messages. `commit`, `rollback` and `undo` run on the slot's executor."""

    def __init__(self, slot: Slot) -> None:
        self.slot = slot
        self.receivers: list[TransactedReceiver] = []
        self.lock = threading.Lock()  # guards `slot.work`
        self.began_at = 0.0
        """The monotonic time before the `receive` call that returned the transaction's first message."""
        self.has_failed_commit = False
        """Whether a commit has ever failed. A client may then redeliver from its own memory, even if the broker has committed."""
        self.active: TransactedReceiver | None = None
        """The receiver whose message is being processed.

        The session's other receivers pause, because an unsettled message of theirs would prevent the commit.
        """

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Record the outcome of received messages in the transaction. Any thread may call this method."""
        with self.lock:
            self._record_outcome(arrivals, outcome)
        if outcome.verb not in CONSUMING_VERBS:
            self.slot.executor.post(self._release)

    def _record_outcome(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        is_accept = outcome.verb in CONSUMING_VERBS
        work = self.slot.work
        for arrival in arrivals:
            if arrival.settled:
                continue
            work.accepted += is_accept
            if arrival.tag is work:
                work.has_releases |= not is_accept
                work.unsettled -= 1
            elif is_accept:  # the message was already rolled back, so its effects must not be committed
                work.has_releases = True
            arrival.settled = True

    def commit(self) -> None:
        """Commit. Raises TransactionRolledBackError if that would consume a message which was not accepted."""
        if self.slot.work.unsettled or self.slot.work.has_releases:
            self.rollback()
            raise TransactionRolledBackError(
                "the transaction was rolled back, because a commit would have consumed an unprocessed message"
            )
        try:
            self.slot.commit()
        except Exception:
            self.has_failed_commit = True
            self.rollback()
            raise
        self.resume()

    def rollback(self) -> None:
        """Roll back, and make the messages available to other consumers."""
        self.slot.abort()
        for receiver in self.receivers:
            receiver.close_idle_consumer()
        self.resume()

    def undo(self) -> None:
        """Handle a requested rollback. Skip it if the transaction holds only unsettled messages.

        A trigger may still retry or dead-letter those messages.
        """
        work = self.slot.work
        if work.accepted or work.has_releases or work.has_sends or not work.unsettled:
            self.rollback()

    def resume(self) -> None:
        """Let all receivers poll again. Callable from any thread."""
        self.active = None
        for receiver in tuple(self.receivers):
            receiver.resume()

    def _release(self) -> None:
        """Roll back at once if the transaction holds only released messages, so that the broker can redeliver them."""
        work = self.slot.work
        if work.has_releases and not (work.unsettled or work.accepted or work.has_sends or self.slot.is_closed):
            self.rollback()


class TransactedReceiver(PollingReceiver):
    """A receiver that receives messages within the transaction of its session."""

    def __init__(self, transaction: Transaction, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(transaction.slot.context, transaction.slot.executor, spec, sink)
        self._transaction = transaction
        self._slot = transaction.slot
        self._slot.is_for_receiving = True
        self.consumer: Any = None

    def open(self) -> None:
        self._resolve(self._slot.session)
        with suppress(ConsumerRefusedError):
            if self._may_have_consumer():
                self.consumer = self._open_consumer(self._slot.session, self)
        self._transaction.receivers.append(self)
        self.close_idle_consumer()

    def request(self, count: int) -> None:
        with self._lock:
            self._total_requested += count
        self._transaction.resume()

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if not self._slot.is_closed and self._context.failure is None:
            self._transaction.settle(arrivals, outcome)

    def provenance(self, arrival: Arrival) -> tuple[str, float | None] | None:
        context = self._context
        spec = self.spec
        content = arrival.content
        transaction = self._transaction
        pattern = context.profile.own_ids
        timestamp = content.header("timestamp")
        properties = content.properties()
        has_own_id = pattern and timestamp and re.fullmatch(pattern, content.message_id or "")
        has_copies = spec.kind == "topic" or re.search("," if spec.name else "[,*>]", spec.destination.name)  # under one id
        if not has_own_id or has_copies or context.prefetches or any(name.startswith(_FROM_AMQP) for name in properties):
            return None
        source = spec.destination.address, spec.kind, spec.name, spec.name and context.endpoint.client_id
        identity = repr((*source, content.message_id, timestamp, properties.get("_AMQ_ORIG_MESSAGE_ID")))
        if context.failure is not None or arrival.tag is not self._slot.work:
            return identity, math.inf
        return identity, None if transaction.has_failed_commit else time.monotonic() - transaction.began_at

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        if not self._slot.is_sending or self._total_requested > self._total_served:  # a blocked send occupies the executor
            yield from as_steps(super().drain, deadline)

    def close(self, deadline: float | None) -> None:
        if self._slot.is_sending:
            self.is_closed = True
            self.begin_dispose()
        super().close(deadline)

    def pending_settlements(self) -> list[SignalSafeFuture[None]]:
        return [] if self._slot.is_sending else [self.executor.submit(lambda: None)]

    def close_idle_consumer(self) -> None:
        """Close the Java consumer if the transaction is empty. The next poll uses another."""
        if self._should_close(Occasion.IDLENESS, self._slot) and self._slot.work.is_empty:
            self._retire()

    _free_buffered_messages = close_idle_consumer

    def _close_neglected_consumers(self) -> None:
        if self._should_close(Occasion.NEGLECT, self._slot):
            self._retire()

    def _create_consumer(self, session: Any) -> Any:
        has_demand = self._total_requested > self._total_served  # otherwise this consumer is closed again at once
        if has_demand and (consumer := self._open_prefetching(session)) is not None:
            return consumer
        return self._slot.open_handle(partial(super()._create_consumer, session))

    def _may_have_consumer(self) -> bool:
        ties = self.ties
        return self.consumer is not None or not ties.is_limited or ties.consumers < ties.limit(time.monotonic())

    def _can_fetch(self) -> bool:
        return self._transaction.active in (None, self)

    def _fetch(self) -> None:
        slot = self._slot
        transaction = self._transaction
        ties = self.ties
        now = time.monotonic()
        timeout = ties.poll_milliseconds(self._context.poll_milliseconds, now)
        if not self._may_have_consumer():
            self._pause(STANDBY_INTERVAL)
            return
        if self.consumer is None:
            self.consumer = self._open_consumer(slot.session, self)
        elif len(transaction.receivers) > 1:
            timeout = SHARED_POLL_MILLISECONDS
        if ties.is_spreading(now) and ties.consumers < ties.minimum(now):
            self._pause(SPREAD_INTERVAL)
            return
        received = self._decoder.receive(self.consumer, timeout)
        if received is not None:
            with transaction.lock:
                transaction.began_at = now if slot.work.is_empty else transaction.began_at
                slot.work.unsettled += 1
            transaction.active = self
            ties.received(received[0], time.monotonic())
            if self.spec.pool_role is not None and self._should_close(self._receive_occasion(), slot):
                self._retire()
            self._deliver(received, slot.work)
        elif slot.work.is_empty:
            self._messages_since_empty_poll = 0
            if timeout <= self._context.poll_milliseconds:  # a longer poll is meant to save requests
                slot.commit_empty_poll()

    def _recover(self, error: JmsClientError) -> None:
        if self._slot.work.is_empty:
            self._transaction.rollback()
            if self._should_close(self._failure_occasion(), self._slot):
                self._retire()
        elif may_have_taken_message(error):  # force a rollback, because a commit would consume that message
            with self._transaction.lock:
                self._slot.work.has_releases = True

    def _holds_only(self, arrivals: Sequence[Arrival]) -> bool:
        work = self._slot.work
        if arrivals[0].tag is not work or work.has_releases:  # the rollback is over, or is due anyway
            return True
        may_receive = any(receiver._total_requested > receiver._total_served for receiver in tuple(self._transaction.receivers))
        return work.unsettled == len(arrivals) and not (work.accepted or work.has_sends or may_receive)

    def _retire(self) -> None:
        """Close the consumer, after opening its successor if the trigger needs one. A pool relies on no spare receiver."""
        if self.consumer is not None:
            is_needed = (self.spec.pool_role == "first" and self.ties.needs_consumer) or not self.ties.leave(self)
            self._drop_consumer(self._successor(self._slot.session, self) if is_needed else None)

    def _drop_consumer(self, successor: Any = None) -> None:
        consumer, self.consumer = self.consumer, successor
        if consumer is not None and consumer is not successor:
            self._slot.await_answers()
            self._context.close_consumer(consumer)

    def _detach(self) -> None:
        if self._slot.work.is_empty or self.ties.may_close(Occasion.IDLENESS, is_empty=False):
            self._drop_consumer()
        self.consumer = None  # a kept consumer closes with its session, after the rollback
        self.is_disposed = True
        if self in self._transaction.receivers:
            self._transaction.receivers.remove(self)
        if self._transaction.active is self:
            self._transaction.resume()


class SpareReceiver(TransactedReceiver):
    """An additional receiver of a consumer pool, which only increases concurrency.

    It polls only once `SessionSupply` has granted it an extra JMS session, and closes that session between transactions if sessions
    are scarce.
    """

    _is_resolved = False
    _empty_since: float | None = None
    """The monotonic time since which every poll has been empty, or None if the last poll returned a message."""

    def open(self) -> None:
        self._transaction.receivers.append(self)

    def _fetch(self) -> None:
        self._shrink()
        if self._is_backing_off:
            return
        if not self._slot.has_session and not (self._may_have_consumer() and self._slot.open_extra(self._request_shrink)):
            self._pause(SHARE_INTERVAL)
            return
        if not self._is_resolved:
            self._resolve(self._slot.session)
            self._is_resolved = True
        super()._fetch()
        self._empty_since = (self._empty_since or time.monotonic()) if self._transaction.active is None else None

    def _request_shrink(self) -> None:
        self.executor.post(self._shrink)

    def _shrink(self) -> None:
        sessions = self._context.sessions
        slot = self._slot
        is_idle = self._empty_since is not None and time.monotonic() - self._empty_since > SHARE_INTERVAL
        is_needed_elsewhere = sessions.has_shortage or (sessions.is_contended and is_idle)
        if is_needed_elsewhere and slot.has_session and slot.work.is_empty and self._transaction.receivers == [self]:
            self._pause(SHARE_INTERVAL if sessions.has_shortage else RETRY_INTERVAL)
            self._empty_since = None
            self._drop_consumer()
            with suppress(jpype.JException):
                self._slot.reset()
