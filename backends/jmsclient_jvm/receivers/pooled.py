"""The receiver with one JMS session per unsettled message, so that messages are settled independently.

One thread receives, on one session at a time, which keeps the queue's order. An accept commits that session, and any other outcome
rolls it back. If messages are settled together, or the source allows only one consumer, the messages share a session. A shared
session commits when all its messages are accepted. Sessions are opened on demand, as far as the broker allows, and closed when they
are idle.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from functools import partial

import jpype

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import display_name
from jmsclient.errors import DestinationPausedError, JmsClientError, TransactionRolledBackError
from jmsclient.events import emit
from jmsclient.transport.contract import Arrival, Outcome, ReceiverSpec, Sink
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.executor import SerialExecutor
from jmsclient_jvm.receivers.base import CONSUMING_VERBS, PollingReceiver
from jmsclient_jvm.session_supply import SHARE_INTERVAL
from jmsclient_jvm.slot import ConsumerSlot

MAX_PENDING_COMMITS = 4
"""The number of commits in progress at which the receiver waits for one of their sessions instead of opening another."""
MAX_UNCOMMITTED = 50
"""The number of accepted messages at which a shared session stops receiving, so that it can commit them."""
IDLE_TIMEOUT = 15.0
"""Seconds between checks for unused sessions. A session that was not used between two checks is closed."""


class PooledReceiver(PollingReceiver):
    """Receives from a queue or subscription for a non-transacted session, with one JMS session per unsettled message."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, SerialExecutor(context, "receiver"), spec, sink)
        self._shares_session = spec.settled_together or not self._source_outlives_consumers
        self._slots = [ConsumerSlot(context, context.receive_mode)]
        self._current: ConsumerSlot | None = self._slots[0]
        """The session that is being polled.

        It stays current until it has received a message, because the broker may deliver a message to it after `receive` has timed
        out.
        """
        self._free: list[ConsumerSlot] = []
        self._finishing: dict[ConsumerSlot, SerialExecutor] = {}
        self._max_sessions = context.max_sessions if self._source_outlives_consumers else 1
        self._is_at_limit = False
        self._lost_acknowledgement: str | None = None
        """The reason why accepted messages will be redelivered. The next flush reports and clears it."""

    def open(self) -> None:
        slot = self._slots[0]
        self._resolve(slot.session)
        slot.consumer = self._create_consumer(slot.session)
        self._free_buffered_messages()

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if self.is_disposed or self._context.failure is not None:
            return
        with self._lock:
            self._record_outcome(arrivals, outcome)

    def _record_outcome(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        for arrival in arrivals:
            if arrival.settled:
                continue
            slot, work = arrival.tag, arrival.tag.work
            if outcome.verb in CONSUMING_VERBS:
                work.has_accepts = True
                work.accepted += 1
            else:
                work.has_releases = True
            arrival.settled = True
            work.unsettled -= 1
            if not work.unsettled:
                # If other work is in progress, commit on the session's own thread, so that commits run in parallel. Roll back on
                # the receiver's thread, so that the rollback precedes the next poll and the message order is kept.
                is_only_work = not self._is_polling and len(self._slots) - len(self._free) == 1
                executor = self.executor if is_only_work or work.has_releases or self._shares_session else slot.executor
                self._finishing[slot] = executor
                executor.post(partial(self._finish, slot))

    def pending_settlements(self) -> list[SignalSafeFuture[None]]:
        with self._lock:
            executors = set(self._finishing.values())
        return [executor.submit(lambda: None) for executor in executors]

    def check_settlements(self) -> None:
        reason, self._lost_acknowledgement = self._lost_acknowledgement, None
        if reason is not None:
            raise TransactionRolledBackError(reason)

    def dispose(self) -> None:
        self.is_disposed = True
        for slot in tuple(self._slots):
            self._finish(slot)
            slot.close()
        self._context.sessions.extra_closed(self._request_shrink, len(self._slots) - 1)
        self.executor.release_thread()

    def _can_fetch(self) -> bool:
        if self._must_finish_first():
            return False
        if self._current is not None or self._free:
            return True
        return not self._is_at_limit and len(self._slots) < self._max_sessions and len(self._finishing) < MAX_PENDING_COMMITS

    def _must_finish_first(self) -> bool:
        """Return whether the only session must commit or roll back before it receives more.

        Under a steady load, concurrent handlers would otherwise keep it from ever having all of its messages settled.
        """
        if not self._shares_session or self.spec.settled_together:
            return False
        work = self._slots[0].work
        return bool(work.unsettled) and (work.has_releases or work.accepted >= MAX_UNCOMMITTED)

    def _fetch(self) -> None:
        slot = self._current or self._next_slot()
        if slot is None:
            return
        if slot in self._finishing:  # a shared session commits before it takes the next message
            self._finish(slot)
        with slot.lock:
            if slot.consumer is None:
                slot.consumer = self._create_consumer(slot.session)
            received = self._decoder.receive(slot.consumer)
            if received is not None:
                self._add_unsettled(slot)
            elif slot.work.is_empty:
                slot.commit()  # IBM MQ moves poison messages to the backout queue within this transaction
        if received is not None:
            self._deliver(received, slot)
        else:
            self._close_other_consumers(slot)

    def _close_other_consumers(self, polled: ConsumerSlot | None) -> None:
        """Close all consumers except the consumer of `polled`.

        The broker may reserve messages for the other consumers, such as the rest of a message group.
        """
        self._messages_since_empty_poll = 0
        for slot in tuple(self._slots):
            if slot is not polled:
                slot.close_consumer()

    def _recover(self, error: JmsClientError) -> None:
        slot = self._current
        if slot is None:
            return
        with slot.lock:
            if slot.work.is_empty:
                try:
                    slot.rollback()
                except jpype.JException:
                    slot.reset()
                # If closing the consumer could end its subscription, close it only after a repeated failure.
                if self._source_outlives_consumers or self._backoff:
                    slot.close_consumer()
            # A commit could consume a message that the failed receive did not return, so force a rollback.
            elif not isinstance(error, DestinationPausedError):
                slot.work.has_releases = True
                self._lost_acknowledgement = f"unacknowledged messages will be redelivered after a failed receive: {error}"

    def _next_slot(self) -> ConsumerSlot | None:
        """Return a free or new session, or None if the broker refused another session."""
        with self._lock:
            if self._free:
                self._current = self._free.pop()
                return self._current
        context = self._context
        session = context.sessions.open_extra(self._request_shrink)
        if session is None:
            self._is_at_limit = True
            self.executor.post_later(SHARE_INTERVAL, self._allow_growth)
            return None
        with self._lock:
            self._current = ConsumerSlot(context, context.receive_mode, session)
            self._slots.append(self._current)
            if len(self._slots) == 2:
                self.executor.post_later(IDLE_TIMEOUT, self._close_idle)
        return self._current

    def _allow_growth(self) -> None:
        self._is_at_limit = False
        self.resume()

    def _close_idle(self) -> None:
        self._close_unused(IDLE_TIMEOUT)
        if len(self._slots) > 1:
            self.executor.post_later(IDLE_TIMEOUT, self._close_idle)

    def _close_unused(self, seconds: float) -> None:
        if idle := list(iter(partial(self._remove_free, time.monotonic() - seconds), None)):
            idle[0].executor.post(partial(self._close_extra, idle))  # on another thread, because a close may take seconds

    def _request_shrink(self) -> None:
        self.executor.post(self._shrink)

    def _shrink(self) -> None:
        if self._context.sessions.has_shortage and (slot := self._remove_free(time.monotonic())):
            self._close_extra([slot])
        elif self._context.sessions.is_contended:
            self._close_unused(SHARE_INTERVAL)

    def _remove_free(self, idle_since: float) -> ConsumerSlot | None:
        """Remove and return a session that has been free since `idle_since`, or None.

        The receiver's last session is never removed.
        """
        with self._lock:
            if self.is_disposed or len(self._slots) == 1 or not self._free or self._free[0].idle_since > idle_since:
                return None
            slot = self._free.pop(0)
            self._slots.remove(slot)
        return slot

    def _close_extra(self, slots: list[ConsumerSlot]) -> None:
        for slot in slots:
            slot.close()
            self._context.sessions.extra_closed(self._request_shrink)

    def _add_unsettled(self, slot: ConsumerSlot, count: int = 1) -> None:
        if not slot.is_transacted:
            slot.work.last_message = self._decoder.last_message
        with self._lock:
            slot.work.unsettled += count
            if self._shares_session:
                # Cancel a commit that was requested during the poll, because it would consume this message.
                self._finishing.pop(slot, None)
                return
            if slot is self._current:
                self._current = None
        if self._must_close_consumer():
            slot.close_consumer()

    def _finish(self, slot: ConsumerSlot) -> None:
        """Commit or roll back a session whose messages are all settled, and reuse it."""
        with slot.lock:
            if slot not in self._finishing:
                return
            try:
                self._end_work(slot)
            except Exception as error:  # noqa: BLE001  # the error is logged, or reported as a lost connection
                self._report_failed_settlement(self._diagnose(error))
                slot.reset()
            self._reuse(slot)
        if self._context.sessions.has_shortage:
            self._shrink()
        if not self.is_closed:
            self.resume()
        elif not self.is_disposed:
            self.executor.post(self._detach)

    def _end_work(self, slot: ConsumerSlot) -> None:
        if released := slot.work.has_releases:
            slot.rollback()
        else:
            slot.commit()
        # Some clients keep a rolled back message for the same consumer until that consumer is closed.
        if self._source_outlives_consumers and (released or (self._context.prefetches and not self._shares_session)):
            slot.close_consumer()

    def _report_failed_settlement(self, error: JmsClientError) -> None:
        address = self.spec.destination.address
        text = self._lost_acknowledgement = (
            f"a message of {display_name(address)} could not be settled and will be redelivered: {error}"
        )
        emit("connection", "settlement_failed", text, level=logging.WARNING, destination=address)

    def _reuse(self, slot: ConsumerSlot) -> None:
        with self._lock:
            del self._finishing[slot]
            if not self._shares_session:
                slot.idle_since = time.monotonic()
                self._free.append(slot)

    def _free_buffered_messages(self) -> None:
        slot = self._current
        if self._source_outlives_consumers and slot is not None and slot.work.is_empty:
            slot.close_consumer()

    def _detach(self) -> None:
        for slot in tuple(self._slots):
            with slot.lock:
                if slot.work.is_empty:
                    slot.close()
                else:
                    slot.close_consumer()
        if all(slot.is_closed for slot in tuple(self._slots)):
            self.dispose()
