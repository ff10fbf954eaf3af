"""Creates temporary destinations as dynamic nodes that live as long as their link (AMQP 1.0 section 3.5.10).

The links use a session owned by the connection, because a temporary destination outlives the session that created it. Runs on
the I/O thread.
"""

from __future__ import annotations

from typing import Final, Literal

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import JmsClientError
from jmsclient_amqp.connection.context import AmqpContext, Home
from jmsclient_amqp.connection.errors import link_refused
from jmsclient_amqp.engine.performatives import Target
from jmsclient_amqp.links.termini import own_source
from jmsclient_amqp.primitives import described, listed, mapped, symbol
from jmsclient_amqp.products.addresses import TEMPORARY_QUEUE, TEMPORARY_TOPIC

_DELETE_ON_CLOSE: Final = mapped([symbol("lifetime-policy"), described(0x2B, listed([]))])


class Temporary:
    """One temporary destination."""

    def __init__(
        self, context: AmqpContext, home: Home, kind: Literal["queue", "topic"], answer: SignalSafeFuture[Destination]
    ) -> None:
        self._context = context
        self._home = home
        self._kind = kind
        self._making: SignalSafeFuture[Destination] | None = answer
        self._deleting: list[SignalSafeFuture[None]] = []
        self.gone = False
        self.address = ""
        """The URI of the destination, once the broker has named it."""
        name = context.link_name("temporary")
        target = Target(dynamic=True, dynamic_node_properties=_DELETE_ON_CLOSE, capabilities=(f"temporary-{kind}",))
        self._link = home.handle.sender(name, own_source(name), target)
        self._link.owner = self

    def look(self) -> None:
        """New bytes have been processed."""
        link = self._link
        if link.remote_closed:
            self._end(link_refused(f"to create a temporary {self._kind}", link.condition))
        elif self._making is not None and link.remote_open and not link.refused:
            making, self._making = self._making, None
            kind = TEMPORARY_TOPIC if self._kind == "topic" else TEMPORARY_QUEUE
            destination = parse_destination(self._context.product.naming.uri(link.remote_address, kind))
            self.address = destination.address
            self._context.answered(making)
            making.set_result(destination)

    def delete(self, answer: SignalSafeFuture[None]) -> None:
        """Close the link, and with it the destination."""
        self._deleting.append(self._context.awaited(answer))
        self._link.close()

    def lost(self, error: JmsClientError) -> None:
        """The session or the connection has ended, and the destination with it."""
        self._end(error)

    def _end(self, error: JmsClientError) -> None:
        self._home.left(self)
        self.gone = True
        making, self._making = self._making, None
        if making is not None:
            self._context.answered(making)
            making.fail(error)
        for answer in self._deleting:
            self._context.answered(answer)
            answer.set_result(None)
