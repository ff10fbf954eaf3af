"""Rolls back the transaction of a listener that raised, and dead-letters a message that keeps failing (IF-12).

A rollback returns all messages of the transaction, and the broker counts a delivery for each. Its delivery limit would therefore
remove the good messages together with the bad one, and some brokers have no limit. So the client gives up on the bad message first.
At its next delivery, the listener is not called. The message and its dead letter join the transaction, which makes the move atomic.
"""

from __future__ import annotations

import logging
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from cachetools import LRUCache

from jmsclient.destination import Destination, display_name
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.jms.core.session_resources import OpenTransaction
from jmsclient.jms.receiving.consumer_feed import ConsumerFeed
from jmsclient.jms.receiving.failure_tracker import MAX_REDELIVERY_DELAY, MAX_TRACKED_MESSAGES, delay_after_failures
from jmsclient.jms.receiving.last_delivery import dead_letter_for, failure_record
from jmsclient.jms.receiving.listener_redelivery import ListenerRedelivery
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.message.dead_letter import DeadLetterRecord
from jmsclient.message.unreadable import readable
from jmsclient.transport.brokers.origin import first_id
from jmsclient.transport.contract import Arrival

MAX_FAILURES = 9
"""The failures of a message that is alone in its transaction. The move is its tenth delivery, the last that Artemis makes."""
SHARED_RETRY_DELAYS = (1.0, 10.0)
"""Seconds before each retry of a message whose rollback also returns other messages. They outlast a short outage."""
MAX_SHARED_DELIVERIES = 4
"""The delivery count in a transaction of several messages from which a failed message is not tried again."""


class TransactionControl(Protocol):
    """The part of `TransactionController` that a listener needs."""

    def commit(self) -> None: ...

    def rollback(self) -> None: ...


@dataclass(frozen=True, slots=True)
class _Verdict:
    """The decision to dead-letter a message. `delivery_count` is that of its last failure."""

    record: DeadLetterRecord
    delivery_count: int


class ListenerRollback:
    """Handles the failures of one listener in a TRANSACTED session. Runs on the dispatcher."""

    def __init__(self, feed: ConsumerFeed, control: TransactionControl, redelivery: ListenerRedelivery) -> None:
        self._feed = feed
        self._session = feed.session
        self._control = control
        self._redelivery = redelivery
        self._senders = SenderCache(feed.session.transport_session, feed.session.clock, feed.session.request_timeout)
        self._failures: LRUCache[Hashable, int] = LRUCache(MAX_TRACKED_MESSAGES)
        self._verdicts: dict[Hashable, _Verdict] = {}
        self._moves: list[Hashable] = []
        """The messages whose dead letters were sent in `_moves_transaction`. Their verdicts stay until that has committed."""
        self._moves_transaction = feed.session.open_transaction

    def roll_back(self, arrival: Arrival, transaction: OpenTransaction, error: BaseException) -> str:
        """Undo the failed call's work, and return the message's outcome for the log. `transaction` is the one that it joined."""
        session = self._session
        was_connected = session.transport_session.serves(arrival.receiver)
        self._roll_back()
        if transaction.is_committed:
            return "was already committed, and the listener's later work was rolled back"
        delay = self._count_failure(arrival, transaction, error) if was_connected else 0.0
        self._redelivery.pause(delay)
        return "was rolled back, and will be redelivered" + (f" in {delay:g} s" if delay else "")

    def dead_letter_if_due(self, arrival: Arrival) -> bool:
        """Dead-letter a message that has failed too often. Return False if the listener must get the message."""
        if not self._verdicts:
            return False
        transaction = self._session.open_transaction
        if transaction is not self._moves_transaction:
            self._end_moves(transaction)
        key = _identity(arrival)
        if (verdict := self._verdicts.get(key)) is None:
            return False
        if arrival.delivery_count < verdict.delivery_count:  # the broker or another consumer moved it, and it was requeued
            self._forget(key)
            return False
        try:
            destination = self._send_dead_letter(arrival, verdict.record)
        except JmsClientError as error:
            self._report_refusal(arrival, error)
            return False
        self._moves.append(key)
        if transaction.messages == 1 and not self._commit(arrival):
            return True
        moment = "was moved" if transaction.is_committed else "moves with the next commit"
        self._report(arrival, f"keeps failing, and {moment} to {display_name(destination)}")
        return True

    def _roll_back(self) -> None:
        self._session.rollback_only = True  # if the rollback fails, the next commit must not publish the half-done work
        with suppress(JmsClientError):
            self._control.rollback()

    def _count_failure(self, arrival: Arrival, transaction: OpenTransaction, error: BaseException) -> float:
        """Count a failure, give up on the message at its limit, and return the seconds before the next delivery."""
        key = _identity(arrival)
        self._failures[key] = failures = self._failures.get(key, 0) + 1
        if transaction.messages > 1:
            is_last = failures > len(SHARED_RETRY_DELAYS) or transaction.highest_delivery_count >= MAX_SHARED_DELIVERIES
            delay = SHARED_RETRY_DELAYS[min(failures, len(SHARED_RETRY_DELAYS)) - 1]
            last_delay = delay_after_failures(transaction.highest_delivery_count)  # in an outage, the next message fails too
        else:
            is_last = failures >= MAX_FAILURES
            delay, last_delay = delay_after_failures(failures), 0.0
        if not is_last or self._error_destination(arrival) is None:
            return delay
        self._verdicts[key] = _Verdict(failure_record(self._feed, arrival, error), arrival.delivery_count)
        if len(self._verdicts) > MAX_TRACKED_MESSAGES:
            del self._verdicts[next(iter(self._verdicts))]
        return delay if failures > MAX_FAILURES else last_delay  # beyond the limit, the dead letter has been refused

    def _end_moves(self, next_transaction: OpenTransaction) -> None:
        """Forget the messages that an ended transaction has moved, so that a requeued dead letter reaches the listener."""
        if self._moves_transaction.is_committed:
            for key in self._moves:
                self._forget(key)
        self._moves = []
        self._moves_transaction = next_transaction

    def _forget(self, key: Hashable) -> None:
        self._verdicts.pop(key, None)
        self._failures.pop(key, None)

    def _error_destination(self, arrival: Arrival) -> Destination | None:
        receiver = arrival.receiver
        default = None if receiver.lacks_error_destination else self._session.context.transport.error_destination
        destination = receiver.error_destination or default
        return None if destination is None or destination.address == self._feed.destination.address else destination

    def _send_dead_letter(self, arrival: Arrival, record: DeadLetterRecord) -> Destination:
        if (destination := self._error_destination(arrival)) is None:
            raise JmsClientError("its queue has no error destination")
        route, letter = dead_letter_for(self._feed, arrival, record, destination)
        self._senders.send(route, [letter])
        return destination

    def _commit(self, arrival: Arrival) -> bool:
        """Commit a move that is alone in its transaction, because no listener's call may follow. Return whether that worked."""
        try:
            self._control.commit()
        except JmsClientError as error:
            self._report_refusal(arrival, error)
            self._redelivery.pause(MAX_REDELIVERY_DELAY)
            return False
        return True

    def _report_refusal(self, arrival: Arrival, error: JmsClientError) -> None:
        self._report(arrival, f"keeps failing, and could not be dead-lettered: {error}")

    def _report(self, arrival: Arrival, outcome: str) -> None:
        destination = self._feed.destination
        emit(
            "consumer",
            "listener_failed",
            f"a message for the listener of {display_name(destination)} {outcome}",
            level=logging.ERROR,
            destination=destination.address,
            message_id=arrival.content.message_id,
        )


def _identity(arrival: Arrival) -> Hashable:
    """Return a key that all deliveries of a message share. A sender may omit or reuse the id, so the body counts too."""
    content = readable(arrival.content)
    body = content.body()
    return first_id(arrival.content), content.header("timestamp"), hash(body if isinstance(body, str | bytes) else repr(body))
