"""The receiver whose messages share one JMS session, which commits whenever all of them are accepted."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import FINISHING, POLLING
from jmsclient_jvm.receivers.settling import Record, SettlingReceiver

MAX_UNCOMMITTED = 50
"""The number of accepted messages at which the session stops receiving, so that it can commit them."""


class SharedSessionReceiver(SettlingReceiver):
    """Receives messages that are settled together, or from a subscription that allows only one consumer."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        self._record = self._ledger.records[0]
        self._closing_occasions -= {Occasion.COMMIT}  # no other session waits for the prefetched messages

    def _can_fetch(self) -> bool:
        # Under a steady load, concurrent handlers would otherwise keep the session from ever having all its messages settled.
        record = self._record
        must_finish = record.unsettled and (record.has_releases or record.accepted >= MAX_UNCOMMITTED)
        return self.spec.settled_together or not must_finish

    def _holds_only(self, arrivals: Sequence[Arrival]) -> bool:
        # A poll in progress may add a message, and there may be no history to recognise it after the rollback.
        return self._record.state is not POLLING and super()._holds_only(arrivals)

    def _fetch(self) -> None:
        record = self._record
        slot = self._record.session
        while not self._begin_poll():
            self._finish(record)
        if (received := self._decoder.receive(self._consumer_of(slot))) is not None:
            self._hold(record, 1)
            self._deliver(received, record)
            return
        if record.is_empty:
            slot.commit_empty_poll()
        self._end_empty_poll()

    def _begin_poll(self) -> bool:
        """Return False if the session must first commit or roll back."""
        with self._lock:
            if self._record.state is FINISHING:
                return False
            self._ledger.begin_poll(self._record)
        return True

    def _end_empty_poll(self) -> None:
        with self._lock:
            self._ledger.end_poll(self._record, 0, time.monotonic())
        self._finish(self._record)

    def _schedule_finish(self, record: Record) -> None:
        self.executor.post(partial(self._finish, record))

    def _recover(self, error: JmsClientError) -> None:
        if self._record.state is POLLING:
            self._recover_session(self._record, error)
            self._end_empty_poll()

    def _free_buffered_messages(self) -> None:
        if self._record.is_empty:
            self._close_consumer(self._record.session, Occasion.IDLENESS)
