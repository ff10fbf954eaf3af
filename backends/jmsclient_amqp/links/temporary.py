"""Creates temporary destinations as dynamic nodes that live as long as their link (AMQP 1.0 section 3.5.10).

The links use a session owned by the connection, because a temporary destination outlives the session that created it. Runs on
the I/O thread.
"""

from __future__ import annotations

from typing import Final, Literal

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import JmsClientError
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.connection.errors import link_refused
from jmsclient_amqp.engine.performatives import Target
from jmsclient_amqp.links.termini import sender_source
from jmsclient_amqp.primitives import described, encode_list, encode_map, symbol
from jmsclient_amqp.products.addresses import TEMPORARY_QUEUE, TEMPORARY_TOPIC

_DELETE_ON_CLOSE: Final = encode_map([symbol("lifetime-policy"), described(0x2B, encode_list([]))])


class TemporaryNode:
    """The dynamic node of a temporary destination, and the link that keeps it alive."""

    def __init__(
        self, context: AmqpContext, session: LinkSession, kind: Literal["queue", "topic"], future: SignalSafeFuture[Destination]
    ) -> None:
        self._context = context
        self._session = session
        self._kind = kind
        self._create_future: SignalSafeFuture[Destination] | None = future
        self._delete_futures: list[SignalSafeFuture[None]] = []
        self.deleted = False
        self.address = ""
        """The URI of the destination, once the broker has named it."""
        name = context.link_name("temporary")
        target = Target(dynamic=True, dynamic_node_properties=_DELETE_ON_CLOSE, capabilities=(f"temporary-{kind}",))
        self._link = session.handle.sender(name, sender_source(name), target)
        self._link.owner = self

    def on_event(self) -> None:
        """Handle an event of the link."""
        link = self._link
        if link.remote_closed:
            self._end(link_refused(f"to create a temporary {self._kind}", link.condition))
        elif self._create_future is not None and link.remote_open and not link.refused:
            create_future, self._create_future = self._create_future, None
            kind = TEMPORARY_TOPIC if self._kind == "topic" else TEMPORARY_QUEUE
            destination = parse_destination(self._context.product.address_format.uri(link.remote_address, kind))
            self.address = destination.address
            self._context.untrack(create_future)
            create_future.set_result(destination)

    def delete(self, future: SignalSafeFuture[None]) -> None:
        """Close the link, which deletes the destination."""
        self._delete_futures.append(self._context.track(future))
        self._link.close()

    def lost(self, error: JmsClientError) -> None:
        """Handle the end of the session or connection, which also deletes the destination."""
        self._end(error)

    def _end(self, error: JmsClientError) -> None:
        self._session.remove_member(self)
        self.deleted = True
        create_future, self._create_future = self._create_future, None
        if create_future is not None:
            self._context.untrack(create_future)
            create_future.fail(error)
        for future in self._delete_futures:
            self._context.untrack(future)
            future.set_result(None)
