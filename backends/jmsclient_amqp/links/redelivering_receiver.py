"""Redelivers messages locally for a plain topic subscriber, on brokers that hold released messages until the link closes.

For a queue, `AmqpReceiver` closes the link briefly. That would delete a plain subscription and its messages, which no other
consumer could receive anyway. So they stay unsettled here and are delivered first on the next request.

The same applies to a rollback, so a transacted session accepts messages only when it sends the commit. Otherwise the broker
would redeliver them in its own time, after the local redeliveries.
"""

from __future__ import annotations

from typing import Any, Final

from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.engine.delivery_states import ACCEPT, RELEASE, DeliveryState, modified
from jmsclient_amqp.links.receiver import AmqpReceiver
from jmsclient_amqp.links.receiver_link import Phase

_RETRY: Final = modified(failed=True, undeliverable=False)
_REQUEUE_STATES: Final = (RELEASE, _RETRY)


class RedeliveringReceiver(AmqpReceiver):
    """Made by `AmqpSession.open_receiver`."""

    def __init__(self, context: AmqpContext, session: LinkSession, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, session, spec, sink)
        self._keeps_returned = False  # this link is never closed for others
        self._released_locally: dict[int, Arrival] = {}  # by number; this and the next belong to the I/O thread
        self._to_commit: list[Arrival] = []  # what the application has accepted since the last commit or rollback

    def _request(self, count: int, _: Any) -> None:
        """What was given back counts as delivered anew: in the order of its first delivery, and before what the broker has."""
        released = [] if self._closed else [self._released_locally.pop(number) for number in sorted(self._released_locally)[:count]]
        if count > len(released):
            super()._request(count - len(released), _)
        if released:
            batch = [self._redelivery(arrival) for arrival in released]
            self._held.update((arrival.tag, arrival) for arrival in batch)
            self._sink.delivered(batch)

    def _settle(self, arrivals: list[Arrival], state: DeliveryState) -> None:
        if self._transaction is None or state is not ACCEPT:
            super()._settle(arrivals, state)
            return
        if not self._to_commit:
            self._transaction.before_discharge(self._before_discharge)
        self._to_commit += arrivals

    def _before_discharge(self, accept: DeliveryState | None) -> None:
        """The discharge is about to be sent. `accept` is the state for what is committed; None for a rollback."""
        arrivals, self._to_commit = self._to_commit, []
        if accept is None:  # the end of the session may have given them back already
            self._apply([arrival for arrival in arrivals if arrival.tag in self._held], _RETRY)
        else:
            self._apply(arrivals, accept)

    def _apply(self, arrivals: list[Arrival], state: DeliveryState) -> None:
        if self._closed or state not in _REQUEUE_STATES:
            super()._apply(arrivals, state)
            return
        for arrival in arrivals:
            if self._held.pop(arrival.tag, None) is not None:
                self._released_locally[arrival.tag] = arrival
        if self.link.phase is Phase.OPEN and not self._drain.waiters:
            self._request(self.link.endpoint.withdraw(), None)  # what the broker was asked for these can have

    def _redelivery(self, arrival: Arrival) -> Arrival:
        """Create a new delivery of a locally released message. The old delivery stays settled."""
        return Arrival(
            arrival.receiver,
            arrival.tag,
            arrival.content,
            delivery_count=arrival.delivery_count,
            persistent=arrival.persistent,
            size=arrival.size,
            count_derived=arrival.count_derived,
            expires_at=arrival.expires_at,
        )
