"""Redelivers messages locally for a topic subscriber, on brokers that hold released messages until the link closes.

For a queue, `AmqpReceiver` closes and reattaches the link. That would delete a non-durable subscription and its messages, which no
other consumer could receive anyway. Released messages therefore stay unsettled in this receiver, and are delivered first on the
next request.

A rollback also releases messages, so a transacted session accepts messages only when it sends the commit. Otherwise the broker
would redeliver the rolled back messages at an unknown time, after the local redeliveries.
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
    """A receiver that keeps released messages unsettled and redelivers them itself."""

    def __init__(self, context: AmqpContext, session: LinkSession, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, session, spec, sink)
        self._keeps_returned = False  # never detach and reattach this link to free released messages
        # Released messages by delivery number. Only the I/O thread uses this attribute and the next.
        self._released_locally: dict[int, Arrival] = {}
        self._to_commit: list[Arrival] = []  # the messages accepted since the last commit or rollback

    def _request(self, count: int, _: Any) -> None:
        """Redeliver released messages first, in their original order, and request only the remainder from the broker."""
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
        """Settle the accepted messages just before the discharge. `accept` is the transactional state, or None for a rollback."""
        arrivals, self._to_commit = self._to_commit, []
        if accept is None:  # closing the session may already have requeued the messages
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
                if state != RELEASE and hasattr(arrival, "unmarked"):  # a retry counts as a delivery
                    del arrival.unmarked
        if self.link.phase is Phase.OPEN and not self._drain.waiters:
            # Withdraw the link's credit and request it again, so that the released messages are delivered first.
            self._request(self.link.endpoint.withdraw(), None)

    def discard_content(self, arrival: Arrival) -> None:
        """Keep the content, because this receiver delivers a released message again by itself."""

    def _redelivery(self, arrival: Arrival) -> Arrival:
        """Create a new delivery of a locally released message. The old delivery stays settled."""
        redelivery = Arrival(
            arrival.receiver,
            arrival.tag,
            arrival.content,
            delivery_count=arrival.delivery_count,
            persistent=arrival.persistent,
            size=arrival.size,
            count_derived=arrival.count_derived,
            expires_at=arrival.expires_at,
        )
        if hasattr(arrival, "unmarked"):
            redelivery.unmarked = True
        return redelivery
