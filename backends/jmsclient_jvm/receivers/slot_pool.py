"""Opens a receiver's JMS sessions on demand, as far as the broker allows, and closes them when they are idle."""

from __future__ import annotations

import threading
import time
from functools import partial

from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.base import PollingReceiver
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import FINISHING, FREE, POLLING, SessionLedger, SessionRecord
from jmsclient_jvm.receivers.scheduler import owner_of
from jmsclient_jvm.session_supply import SHARE_INTERVAL
from jmsclient_jvm.slot import ConsumerSlot

MAX_PENDING_COMMITS = 4
"""The number of commits in progress at which `take` waits for one of their sessions instead of opening another."""
IDLE_TIMEOUT = 15.0
"""Seconds between checks for unused sessions. A session that was not used between two checks is closed."""


class SlotPool:
    """Adds sessions to a ledger that starts with one, and removes them again. `lock` guards the ledger and this object."""

    def __init__(
        self, context: JvmContext, receiver: PollingReceiver, ledger: SessionLedger[ConsumerSlot], lock: threading.Lock, limit: int
    ) -> None:
        self._context = context
        self._receiver = receiver
        self._executor = receiver.executor
        self._ledger = ledger
        self._lock = lock
        self.limit = limit
        self._size = 1
        self._was_refused = False
        self._polled: SessionRecord[ConsumerSlot] | None = None
        self.only: SessionRecord[ConsumerSlot] | None = None
        """The result of `restrict_to_owner`, once it was called."""

    @property
    def can_grow(self) -> bool:
        """Whether `grow` may succeed. Requires the lock."""
        return not self._was_refused and self._size < self.limit

    @property
    def has_free_session(self) -> bool:
        return self._polled is not None or bool(self._ledger.free)

    @property
    def can_take(self) -> bool:
        """Whether `take` may return a session. Requires the lock."""
        if self.only is not None:
            return self.only.state in (FREE, POLLING)
        if self.has_free_session:
            return True
        return self.can_grow and sum(record.state is FINISHING for record in self._ledger.records) < MAX_PENDING_COMMITS

    def take(self) -> SessionRecord[ConsumerSlot] | None:
        """Return the one session to poll, or None if the broker refused another session.

        The result stays the same until `advance`, because the broker may deliver a message after `receive` has timed out.
        """
        if self.only is not None:
            with self._lock:
                if self.only.state is FREE:
                    self._ledger.begin_poll(self.only)
            return self.only if self.only.state is POLLING else None
        if self._polled is None and (self._ledger.free or self.grow()):
            with self._lock:
                if self._ledger.free:
                    self._polled = self._ledger.free[-1]
                    self._ledger.begin_poll(self._polled)
        return self._polled

    def advance(self) -> None:
        """Make the next `take` return another session, because the polled session has received a message."""
        self._polled = None

    def put_back(self) -> None:
        """Free the session that `take` has returned, which has no message."""
        with self._lock:
            if self._polled is not None:
                self._ledger.end_poll(self._polled, 0, time.monotonic())
            self._polled = None

    def restrict_to_owner(self) -> SessionRecord[ConsumerSlot]:
        """Make `take` return only the session whose consumer the broker prefers, and close the other consumers. Idempotent."""
        if self.only is None:
            self.put_back()
            with self._lock:
                self.only = owner_of(self._ledger)
            for record in tuple(self._ledger.records):
                if record is not self.only:
                    record.session.close_consumer()
        return self.only

    def grow(self, *, is_needed: bool = True) -> bool:
        """Add a free session. Return False if the broker refused it. For `is_needed`, see `SessionSupply.open_extra`."""
        context = self._context
        session = context.sessions.open_extra(self._request_shrink, is_needed=is_needed)
        if session is None:
            self._was_refused = True
            self._executor.post_later(SHARE_INTERVAL, self._allow_growth)
            return False
        with self._lock:
            self._ledger.add(ConsumerSlot(context, context.receive_mode, session), time.monotonic())
            self._size += 1
            is_first_extra = self._size == 2
        if is_first_extra:
            self._executor.post_later(IDLE_TIMEOUT, self._close_idle)
        return True

    def shrink(self) -> None:
        """Close free sessions if another sender or consumer needs them."""
        sessions = self._context.sessions
        if sessions.has_shortage and (slot := self._remove_idle(time.monotonic())):
            self._close_extra([slot])
        elif sessions.is_contended:
            self._close_unused(SHARE_INTERVAL)

    def closed(self) -> None:
        """Record that the receiver has closed all its sessions. Idempotent."""
        with self._lock:
            count, self._size = self._size - 1, 1
        self._context.sessions.extra_closed(self._request_shrink, count)

    def _allow_growth(self) -> None:
        self._was_refused = False
        self._receiver.resume()

    def _request_shrink(self) -> None:
        self._executor.post(self.shrink)

    def _close_idle(self) -> None:
        self._close_unused(IDLE_TIMEOUT)
        if self._size > 1:
            self._executor.post_later(IDLE_TIMEOUT, self._close_idle)

    def _close_unused(self, seconds: float) -> None:
        if idle := list(iter(partial(self._remove_idle, time.monotonic() - seconds), None)):
            idle[0].executor.post(partial(self._close_extra, idle))  # on another thread, because a close may take seconds

    def _remove_idle(self, since: float) -> ConsumerSlot | None:
        """Remove and return a session that has been free since the time `since`, or None. The last session is never removed."""
        with self._lock:
            if self._receiver.is_disposed or self._size == 1:
                return None
            if (record := self._ledger.remove_idle(since, self._is_needed)) is None:
                return None
            self._size -= 1
        return record.session

    def _is_needed(self, slot: ConsumerSlot) -> bool:
        if self.only is not None:
            return slot is self.only.session
        ties = self._receiver.ties
        return slot.consumer is not None and not (ties.may_close(Occasion.NEGLECT, is_empty=True) and ties.leave(slot))

    def _close_extra(self, slots: list[ConsumerSlot]) -> None:
        for slot in slots:
            slot.close()
            self._context.sessions.extra_closed(self._request_shrink)
