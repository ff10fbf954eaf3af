"""Refuses a delay on an ActiveMQ Classic without its scheduler, which would deliver the message at once.

Classic tells no client whether it has a scheduler. So before a connection's first delay, a trial message with the shortest
possible delay goes to a temporary queue. The scheduler marks each message that it has held, and a selector can see that mark.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from jmsclient.clock import Clock
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConnectionLostError, JmsClientError, UnsupportedFeatureError
from jmsclient.events import emit
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import ACCEPT, Arrival, ReceiverSpec, Transport, TransportSession

TRIAL_TIMEOUT: Final = 20.0
_TRIAL_DELAY: Final = {"AMQ_SCHEDULED_DELAY": 1}
"""One millisecond on the broker's clock. A delivery time would depend on the client's clock."""
_SELECTORS: Final = {True: "scheduledJobId IS NOT NULL", False: "scheduledJobId IS NULL"}
"""The selectors for a message that the scheduler has held, and for any other."""
_first_warning = threading.Lock()  # acquired once and never released, so that only one thread warns


class SchedulerCheck:
    """Tests the scheduler of one connection's broker, at most once. Thread-safe.

    `is_classic` gets a deadline. A client that reaches several products needs it to recognise the broker first.
    """

    def __init__(self, transport: Transport, clock: Clock, is_classic: Callable[[float | None], bool] = lambda _: True) -> None:
        self._transport = transport
        self._clock = clock
        self._is_classic = is_classic
        self._lock = threading.Lock()  # held during the trial
        self._allows_delays: bool | None = None

    def is_needed(self, messages: Sequence[PlainContent]) -> bool:
        """Return whether `check` must precede the send of these messages. Never blocks."""
        if not self._allows_delays:
            for message in messages:
                if message.delivery_time is not None and message.delivery_time > self._clock.wall():
                    return True
        return False

    def check(self) -> None:
        """Raise UnsupportedFeatureError if the broker would ignore a delay. The first call waits for the trial."""
        with self._lock:
            if self._allows_delays is None:
                self._allows_delays = self._decide(self._clock.deadline(TRIAL_TIMEOUT))
        if not self._allows_delays:
            raise UnsupportedFeatureError(
                'this ActiveMQ Classic would deliver a delayed message at once; set schedulerSupport="true" on the broker, or '
                "send through an outbox (Outbox.send, or outbox=True on a trigger), which keeps the message until it is due"
            )

    def _decide(self, deadline: float | None) -> bool:
        try:
            return not self._is_classic(deadline) or self._has_scheduler(deadline)
        except ConnectionLostError:
            raise
        except JmsClientError as error:
            _warn_of_untested_scheduler(error)
            return True

    def _has_scheduler(self, deadline: float | None) -> bool:
        session = self._transport.open_session(transacted=False, deadline=deadline)
        try:
            return self._is_trial_held(session, deadline)
        finally:
            with suppress(JmsClientError):
                session.close(deadline)

    def _is_trial_held(self, session: TransportSession, deadline: float | None) -> bool:
        queue = session.create_temporary("queue", deadline)
        was_held: SignalSafeFuture[bool] = SignalSafeFuture(self._clock)
        receivers = []
        try:
            trial = PlainContent(kind=MessageKind.TEXT, body="scheduler check", properties=dict(_TRIAL_DELAY), persistent=False)
            sender = session.open_sender(queue, deadline)
            sender.send([trial], room_deadline=deadline, confirm_timeout=TRIAL_TIMEOUT)
            sender.close(deadline)
            for answer, selector in _SELECTORS.items():
                spec = ReceiverSpec(destination=queue, selector=selector)
                receivers.append(receiver := session.open_receiver(spec, _TrialSink(was_held, answer=answer), deadline))
                receiver.request(1)
            return was_held.wait(deadline, "the trial message")
        finally:
            with suppress(JmsClientError):
                for receiver in receivers:
                    receiver.close(deadline)
                session.delete_temporary(queue, deadline)


class _TrialSink:
    """Completes a future with `answer` when the trial message arrives."""

    def __init__(self, was_held: SignalSafeFuture[bool], *, answer: bool) -> None:
        self._was_held = was_held
        self._answer = answer

    def delivered(self, batch: list[Arrival]) -> None:
        batch[0].receiver.settle(batch, ACCEPT)
        self._was_held.set_result(self._answer)

    def closed(self, error: Exception | None) -> None:
        self._was_held.fail(error or JmsClientError("the broker closed the trial's consumer"))

    def recall(self) -> None:
        """Do nothing, because no message is kept."""


def _warn_of_untested_scheduler(error: JmsClientError) -> None:
    """Warn, once per process, that a delayed message may arrive at once."""
    if _first_warning.acquire(blocking=False):
        text = (
            'ActiveMQ Classic delivers a delayed message at once unless it has schedulerSupport="true", which is off by default '
            f"and could not be tested ({error}); allow this user a temporary queue, or send through an outbox, which keeps the "
            "message until it is due"
        )
        emit("connection", "delay_unconfirmed", text, level=logging.WARNING)
