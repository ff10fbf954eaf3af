"""Declares and discharges a session's transactions over its coordinator link (AMQP 1.0 part 4).

A transaction is always declared or being declared, and operations that need its id wait in order. A discharge is sent together
with the next declare, so a commit costs one round trip. Runs on the I/O thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import (
    ConnectionLostError,
    JmsClientError,
    MessageTooLargeError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.connection.errors import permanent_rejection
from jmsclient_amqp.engine.delivery_states import ACCEPT, ACCEPTED, DECLARED, REJECTED, DeliveryState, PeerOutcome, transactional
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.performatives import Coordinator
from jmsclient_amqp.engine.sending import SendingLink
from jmsclient_amqp.links.termini import sender_source
from jmsclient_amqp.primitives import binary, described, encode_list

COORDINATOR: Final = Coordinator(("amqp:local-transactions",))
_DECLARE: Final = b"\x00\x53\x77" + described(0x31, encode_list([]))


class AmqpTransaction:
    """Runs the consecutive transactions of one transacted session."""

    link: SendingLink | None = None

    def __init__(self, context: AmqpContext, session: LinkSession) -> None:
        self._context = context
        self._session = session
        self._id: bytes | None = None
        self._declaring: int | None = None  # the delivery number of the declare in progress
        self._discharging: dict[int, SignalSafeFuture[None] | None] = {}  # The discharges in progress, by delivery number.
        self._declared_callbacks: list[Callable[[], None]] = []  # the operations that wait for the transaction id
        # The callbacks to run just before the discharge is sent.
        self._end_callbacks: list[Callable[[DeliveryState | None], None]] = []
        self._begin_future: SignalSafeFuture[None] | None = None
        self._pending_discharge: tuple[SignalSafeFuture[None] | None, bool] | None = None  # a discharge that waits for credit
        # The discharges that wait for the id or for credit, and whether each is a rollback. Abandoned discharges are left out.
        self._unsent: dict[SignalSafeFuture[None], bool] = {}
        self.abort_error: JmsClientError | None = None
        """The error with which the current transaction was aborted, if any. Its work has already been rolled back."""
        self.rollback_error: JmsClientError | None = None
        """The reason why the current transaction must not be committed, if any.

        Either the outcome of one of its sends is unknown, or the broker has already requeued one of its messages.
        """
        self.used = False
        """Whether a message was sent or accepted in the current transaction."""

    @property
    def open(self) -> bool:
        """Whether the transaction has any work, including work that waits for its id or for its discharge."""
        return self.used or bool(self._declared_callbacks or self._end_callbacks)

    # -- transactional work -----------------------------------------------------------------------------------------

    def when_declared(self, callback: Callable[[], None]) -> None:
        """Call `callback` now, or as soon as the transaction has its id. Callbacks run in the order in which they were added."""
        if self._id is not None:
            callback()
        else:
            self._declared_callbacks.append(callback)
            self._attach()

    @property
    def accept(self) -> DeliveryState:
        """The delivery state that accepts a message in the transaction. The transaction must have its id."""
        assert self._id is not None
        self.used = True
        return transactional(self._id, ACCEPT)

    @property
    def transfer_state(self) -> DeliveryState | None:
        """The delivery state for a message that is sent in the transaction, or None until the transaction has its id."""
        if self._id is None:
            return None
        self.used = True
        return transactional(self._id)

    def before_discharge(self, callback: Callable[[DeliveryState | None], None]) -> None:
        """Call `callback` once, just before the discharge is sent.

        The argument is the transactional accept state for a commit, and None for a rollback.
        """
        self._end_callbacks.append(callback)

    def _run_end_callbacks(self, *, rolled_back: bool) -> None:
        callbacks, self._end_callbacks = self._end_callbacks, []
        for callback in callbacks:
            callback(None if rolled_back else self.accept)

    # -- declaring --------------------------------------------------------------------------------------------------

    def begin(self, future: SignalSafeFuture[None]) -> None:
        """Attach the coordinator link and declare a transaction. The future completes when the transaction has its id."""
        self._begin_future = future
        self._attach()

    def _attach(self) -> None:
        if self.link is None:
            name = self._context.link_name("coordinator")
            self.link = self._session.handle.sender(name, sender_source(name), COORDINATOR)
            self.link.owner = self
            self._declaring = None

    def on_event(self) -> None:
        """Handle an event of the coordinator link."""
        link = self.link
        if link is None:
            return
        for first, count, outcome in link.take_outcomes():
            for number in range(first, first + count):
                if number == self._declaring:
                    self._on_declared(outcome)
                elif number in self._discharging:
                    self._on_discharged(self._discharging.pop(number), outcome)
        if self._pending_discharge is not None and link.credit > 0:
            (future, fail), self._pending_discharge = self._pending_discharge, None
            self._discharge(future, fail)
        if link.remote_open and not link.refused:
            self._declare()
        if link.remote_closed:
            condition = link.condition
            self.link = None
            self._on_coordinator_lost(
                TransactionRolledBackError(f"the broker aborted the transaction ({condition or 'without a reason'})")
            )

    def _on_declared(self, outcome: PeerOutcome) -> None:
        self._declaring = None
        if outcome.code == DECLARED and isinstance(outcome.value, bytes):
            self._id = outcome.value
            callbacks, self._declared_callbacks = self._declared_callbacks, []
            for callback in callbacks:
                callback()
            self._complete_begin(None)
            return
        error = UnsupportedFeatureError(f"the broker did not start a transaction ({outcome.condition or 'without a reason'})")
        self._on_coordinator_lost(error)

    def _complete_begin(self, error: JmsClientError | None) -> None:
        future, self._begin_future = self._begin_future, None
        if future is not None:
            self._context.untrack(future)
            if error is None:
                future.set_result(None)
            else:
                future.fail(error)

    # -- discharging ------------------------------------------------------------------------------------------------

    def discharge(self, future: SignalSafeFuture[None] | None, *, fail: bool) -> None:
        """Commit or roll back the transaction, and declare the next. The future completes when the broker reports the outcome."""
        if self.abort_error is not None:
            self._end_aborted(future, fail, self.abort_error)
            self._attach()  # the transaction is already rolled back, so only declare the next transaction
            return
        if future is not None:
            self._unsent[future] = fail
        self.when_declared(lambda: self._discharge(future, fail))

    def _end_aborted(self, future: SignalSafeFuture[None] | None, fail: bool, error: JmsClientError) -> None:
        """End a transaction that the broker has already rolled back. A rollback succeeds, and a commit fails with `error`."""
        self.abort_error = self.rollback_error = None
        self._run_end_callbacks(rolled_back=True)
        if future is not None:
            self._context.untrack(future)
            if fail:
                future.set_result(None)
            else:
                future.fail(error)

    def _discharge(self, future: SignalSafeFuture[None] | None, fail: bool) -> None:
        link = self.link
        transaction_id = self._id
        assert link is not None
        assert transaction_id is not None
        if link.credit < 1:
            self._pending_discharge = (future, fail)
            return
        if future is not None:
            self._unsent.pop(future, None)
        self._run_end_callbacks(rolled_back=fail or self.rollback_error is not None)
        rollback_error, self.rollback_error = self.rollback_error, None
        body = described(0x32, encode_list([binary(transaction_id), b"\x41" if fail or rollback_error is not None else b"\x42"]))
        number = link.send([b"\x00\x53\x77" + body])
        if rollback_error is not None and not fail and future is not None:
            self._context.untrack(future)
            future.fail(rollback_error)
            future = None
        self._discharging[number] = future
        self._id = None
        self.used = False
        self._declare()

    def _declare(self) -> None:
        if self.link is not None and self._declaring is None and self._id is None and self.link.credit > 0:
            self._declaring = self.link.send([_DECLARE])

    def _on_discharged(self, future: SignalSafeFuture[None] | None, outcome: PeerOutcome) -> None:
        if future is None:
            return
        self._context.untrack(future)
        if outcome.code == ACCEPTED:
            future.set_result(None)
        elif outcome.code == REJECTED:
            reason: Condition | str = outcome.condition or "without a reason"
            error = TransactionRolledBackError(f"the broker did not commit ({reason})")
            if isinstance(refusal := permanent_rejection("a send", outcome.condition), MessageTooLargeError):
                error.__cause__ = refusal
            future.fail(error)
        else:
            future.fail(TransactionInDoubtError("the broker did not report whether it committed"))

    def abandon(self, future: SignalSafeFuture[None]) -> None:
        """Stop waiting for a discharge that timed out.

        The next transaction gets a new coordinator link, so that the old discharge cannot delay it.
        """
        self._unsent.pop(future, None)
        for number, pending in self._discharging.items():
            if pending is future:
                self._context.untrack(future)
                self._discharging[number] = None
        if self.link is not None and self._id is None:
            self.link.close()
            self.link = None
            self._declaring = None
            self._discharging.clear()

    def lost(self, error: JmsClientError) -> None:
        """Handle the end of the session or connection."""
        self._end_callbacks.clear()  # their links have ended too
        self._on_coordinator_lost(error)

    def _on_coordinator_lost(self, error: JmsClientError) -> None:
        """Handle the loss of the coordinator link.

        The current work is rolled back. A commit that was already sent is in doubt, and an unsent commit fails.
        """
        if self.used:
            self.abort_error = error
        self._id, self._declaring, self._pending_discharge, self.used = None, None, None, False
        self._declared_callbacks.clear()
        discharging, self._discharging = self._discharging, {}
        for future in discharging.values():
            if future is not None:
                self._context.untrack(future)
                future.fail(TransactionInDoubtError(f"the outcome of the commit is unknown: {error}"))
        unsent, self._unsent = self._unsent, {}
        for future, fail in unsent.items():
            rollback = TransactionRolledBackError(f"the commit was not sent: {error}")
            rollback.__cause__ = error if isinstance(error, ConnectionLostError) else None
            self._end_aborted(future, fail, rollback)
        self._complete_begin(error)
