"""The consumer that a session makes while tracing is started. It is a class of its own, so that no other consumer pays for spans.

Must not know OpenTelemetry. Rule TR-74.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from jmsclient.instrumentation import instruments
from jmsclient.jms.consumer import MessageConsumer
from jmsclient.jms.receiving.hand_over import MessageListener
from jmsclient.message import Message
from jmsclient.transport.contract import Arrival


class TracedConsumer(MessageConsumer):
    """A consumer with a span for each message that it hands over."""

    def _pop(self) -> Arrival | None:
        """The span is made inside the hand-over: around `receive`, Ctrl-C could strike it and lose an acknowledged message."""
        arrival, tracer = super()._pop(), instruments.tracer
        if arrival is not None and tracer is not None and self._session.calling is not self:
            tracer.received(self._context.transport.peer, self.destination, arrival)
        return arrival

    def __iter__(self) -> Iterator[Message]:
        """Loop without the short cut that goes past `_pop`."""
        while (message := self._next()) is not None:
            yield message

    def _call(self, listener: MessageListener, message: Message, arrival: Arrival) -> None:
        super()._call(partial(self._call_in_span, listener), message, arrival)

    def _call_in_span(self, listener: MessageListener, message: Message) -> object:
        if (tracer := instruments.tracer) is None:
            return listener(message)
        with tracer.processing(self._context.transport.peer, self.destination, [message.arrival]):
            return listener(message)
