"""The receiver with one JMS session per unsettled message, so that messages are settled independently.

One thread receives, on one session at a time, which keeps the queue's order. An accept commits that session, and any other outcome
rolls it back.
"""

from __future__ import annotations

from jmsclient.transport.contract import ReceiverSpec, Sink
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.pool import SlotPool
from jmsclient_jvm.receivers.settling import Record, SettlingReceiver


class PooledReceiver(SettlingReceiver):
    """Receives from a queue or a shared durable subscription, in order, with one JMS session per unsettled message."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        self._pool = SlotPool(context, self, self._ledger, self._lock, context.max_sessions)

    def dispose(self) -> None:
        super().dispose()
        self._pool.closed()

    def _can_fetch(self) -> bool:
        return self._pool.can_take

    def _fetch(self) -> None:
        if (record := self._pool.take()) is None:
            return
        slot = record.session
        with slot.lock:
            if (received := self._decoder.receive(self._consumer_of(slot))) is None:
                slot.commit_empty_poll()
            else:
                self._pool.advance()
                self._hold(record, 1)
                self._close_consumer(slot, self._receive_occasion())
        if received is None:
            self._close_other_consumers(record)
        else:
            self._deliver(received, record)

    def _reuse(self, record: Record) -> None:
        super()._reuse(record)
        if self._context.sessions.has_shortage:
            self._pool.shrink()
