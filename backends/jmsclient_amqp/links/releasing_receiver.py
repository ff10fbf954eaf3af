"""A receiver for a consumer whose default outcome requeues messages. The consumer gets each message once, and the messages are
requeued when it closes.

Brokers ignore such a default outcome on a pre-settled link and remove the message. This link is therefore unsettled, and messages
that the application has seen stay unsettled until the link closes. Unseen messages are released as on any other link.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from jmsclient.transport.brokers.default_outcome import DefaultOutcome
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.engine.delivery_states import ACCEPT, RELEASED, DeliveryState
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.links.outcomes import state_of_default
from jmsclient_amqp.links.receiver import AmqpReceiver
from jmsclient_amqp.links.receiver_link import Phase


class ReleasingReceiver(AmqpReceiver):
    """A receiver that, when it closes, applies its default outcome to the messages that the application has seen.

    If `outcome` is invalid, the first request for a message closes the consumer with `outcome.error`, as on the embedded broker.
    """

    def __init__(self, context: AmqpContext, session: LinkSession, spec: ReceiverSpec, sink: Sink, outcome: DefaultOutcome) -> None:
        super().__init__(context, session, replace(spec, pre_settled=False, takes_all=False), sink)
        self._outcome_error = outcome.error
        self._state = state_of_default(outcome, context.product)
        self._seen: list[int] = []
        """The numbers of the deliveries that the application has seen. Only the I/O thread uses this."""

    def _request(self, count: int, _: Any) -> None:
        if self._outcome_error is None or self.link.phase is not Phase.OPEN:
            super()._request(count, _)
        elif not self._closed:
            self._closed = True
            self._detach()
            self._sink.closed(self._outcome_error)

    def _apply(self, arrivals: list[Arrival], state: DeliveryState) -> None:
        """Settle the messages that the application has not seen, and keep the seen messages unsettled until the link closes.

        An accepted message always counts as seen, because read ahead accepts messages before it delivers them.
        """
        unseen = []
        for arrival in arrivals:
            if not arrival.handed_over and state is not ACCEPT:
                unseen.append(arrival)
            elif self._held.pop(arrival.tag, None) is not None:
                self._seen.append(arrival.tag)
        super()._apply(unseen, state)

    def _recycle(self) -> None:
        if not self._seen:  # a detach would make the broker redeliver the seen messages to this consumer
            super()._recycle()

    def _detach(self, condition: Condition | None = None) -> None:
        self._release_seen()
        super()._detach(condition)

    def _return_held(self) -> list[Arrival]:
        held = super()._return_held()
        self._release_seen()
        return held

    def _release_seen(self) -> None:
        seen, self._seen = self._seen, []
        # ActiveMQ Classic (`keeps_returned`) increments the delivery count for a release. Send no release to it, because the detach
        # requeues the messages without incrementing the count.
        if not self._keeps_returned or self._state.code != RELEASED:
            self.link.endpoint.settle(seen, self._state)
