"""Acknowledges and recovers the messages that a session has delivered. Rules IF-14, IF-39, IF-41, IF-43."""

from __future__ import annotations

import logging
from functools import partial
from typing import Literal

from jmsclient.concurrency.waits import WaitSteps, as_steps, run_blocking, waits
from jmsclient.errors import IllegalStateError
from jmsclient.events import emit
from jmsclient.instrumentation import instruments
from jmsclient.jms.core.session_consumers import SessionConsumers
from jmsclient.jms.core.session_resources import SessionResources
from jmsclient.jms.receiving.acknowledgement import MANUAL_ACKNOWLEDGE_MODES, acknowledge_scope, settle_by_receiver
from jmsclient.jms.receiving.redelivery_timer import retry_if_connected
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival, Outcome, Verb


class SessionAcknowledger:
    """Implements `acknowledge` and `recover`. For an event loop, `acknowledge` is split into `accept` and `confirm`."""

    def __init__(self, session: SessionResources, consumers: SessionConsumers) -> None:
        self._session = session
        self._consumers = consumers

    # -- acknowledgement for the synchronous API --------------------------------------------------------------------

    def acknowledge(self) -> None:
        """Acknowledge all delivered messages and wait for the broker."""
        session = self._session
        if session.acknowledge_mode not in MANUAL_ACKNOWLEDGE_MODES:
            session.guard.check_alive()
            return
        session.guard.run(self._accept_all)
        if session.lingering:
            session.background.call(session.close_lingering)
        session.background.call_shielded(self._flush)

    def acknowledge_message(self, arrival: Arrival) -> None:
        """Acknowledge the messages that `message.acknowledge()` covers. In INDIVIDUAL mode, any thread may call this."""
        session = self._session
        scope = self._scope_of(arrival)
        if scope == "session":
            self.acknowledge()
        elif scope == "message":
            if instruments.tracer is not None:
                self._trace([arrival], ACCEPT)
            arrival.receiver.settle((arrival,), ACCEPT)
            if session.lingering:
                session.background.post(session.close_lingering)
            session.background.call_shielded(self._flush)

    def _flush(self) -> None:
        self._session.transport_session.flush(self._session.request_deadline())

    # -- acknowledgement for the asyncio API ------------------------------------------------------------------------

    def accept(self, arrival: Arrival | None) -> bool:
        """Accept the messages that acknowledging `arrival` covers, or all of the session's messages if it is None.

        Return whether the caller must then call `confirm`. This method never waits, so it cannot acknowledge a message that is
        delivered after the call. Neither `accept` nor `confirm` takes the session's try-lock, so a send that waits for credit does
        not delay an acknowledgement.
        """
        session = self._session
        if session.acknowledge_mode not in MANUAL_ACKNOWLEDGE_MODES:
            session.guard.check_alive()
            return False
        if arrival is None or (scope := self._scope_of(arrival)) == "session":
            session.guard.check_open()
            self._accept_all()
            return True
        if scope == "message":
            if instruments.tracer is not None:
                self._trace([arrival], ACCEPT)
            arrival.receiver.settle((arrival,), ACCEPT)
        return scope == "message"

    @waits
    def confirm(self) -> WaitSteps[None]:
        """Wait until the broker has the acknowledgements from `accept`."""
        session = self._session
        if session.lingering:
            yield partial(session.background.call, session.close_lingering)
        yield from as_steps(session.transport_session.flush, session.request_deadline())

    # -- recovering -------------------------------------------------------------------------------------------------

    def recover(self) -> None:
        """Have all unacknowledged messages redelivered in order."""
        session = self._session
        if session.transacted:
            raise IllegalStateError("recover: this session is TRANSACTED; use rollback()")
        session.guard.run(lambda: session.background.call(self._recover))

    def _recover(self) -> None:
        session = self._session
        consumers = self._consumers
        delay = session.redelivery_delay
        with consumers.demand_suspended():
            run_blocking(consumers.cancel_demand())
            arrivals = session.unacknowledged.all()
            for consumer in consumers:
                arrivals += consumer.recover_current(delay)
            self._trace(arrivals, RETRY)
            if delay and not session.context.capabilities.delayed_release:
                self._hold_back(arrivals, delay)
                settle_by_receiver([arrival for arrival in arrivals if id(arrival) not in session.held_back], RETRY)
            else:
                settle_by_receiver(arrivals, Outcome(verb=Verb.RETRY, delay=delay) if delay else RETRY)
            session.unacknowledged.forget(arrivals)
            # Release the buffered messages last, because some brokers redeliver in the order of release.
            consumers.release_buffered()
            session.wait_for_requeue()
        session.close_lingering()

    def _hold_back(self, arrivals: list[Arrival], delay: float) -> None:
        """Have each open consumer hold its messages for `delay` seconds, because the broker would redeliver them at once."""
        delay = self._consumers.limit_hold_time(delay)
        for consumer in self._consumers:
            receiver = consumer.receiver.present
            own_arrivals = [arrival for arrival in arrivals if arrival.receiver is receiver]
            consumer.feed.redelivery_timer.hold(
                delay, own_arrivals, partial(retry_if_connected, self._session.transport_session, own_arrivals)
            )

    # -- helpers for the synchronous and asyncio APIs ---------------------------------------------------------------

    def _scope_of(self, arrival: Arrival) -> Literal["ignore", "message", "session"]:
        """Return the scope of this message's acknowledgement. Raises IllegalStateError if the session is closed."""
        session = self._session
        closed = session.guard.closed or session.guard.closing
        settled = arrival.settled or id(arrival) in session.held_back
        scope = acknowledge_scope(session.acknowledge_mode, closed=closed, settled=settled)
        if scope != "ignore" and not session.transport_session.serves(arrival.receiver):
            text = (
                f"{arrival.content.message_id}: the acknowledgement has no effect because the connection was lost; "
                "the message will be redelivered"
            )
            emit("session", "stale_acknowledge", text, level=logging.WARNING, message_id=arrival.content.message_id)
            return "ignore"
        return scope

    def _accept_all(self) -> None:
        for consumer in self._consumers:
            consumer.feed.restore_pending()
        arrivals = self._session.unacknowledged.all()
        if instruments.tracer is not None:
            self._trace(arrivals, ACCEPT)
        settle_by_receiver(arrivals, ACCEPT)
        self._session.unacknowledged.forget(arrivals)

    def _trace(self, arrivals: list[Arrival], outcome: Outcome) -> None:
        if (tracer := instruments.tracer) is not None:
            source_destinations = (
                consumer.destination
                for consumer in self._consumers
                if all(arrival.receiver is consumer.receiver.present for arrival in arrivals)
            )
            tracer.settling(self._session.context.transport.peer, next(source_destinations, None), arrivals, outcome)
