"""Finds out whether the broker has a queue or topic, by attaching a link that transfers nothing."""

from __future__ import annotations

from typing import Any

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import Queue, Topic, display_name
from jmsclient.errors import JmsClientError
from jmsclient.transport.brokers.artemis_queues import SEPARATOR, LinkRole
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.connection.errors import limit_reached
from jmsclient_amqp.engine.errors import EngineError
from jmsclient_amqp.engine.link import Link
from jmsclient_amqp.engine.performatives import Target
from jmsclient_amqp.links.termini import sender_source, source_of, target_of


class NodeProbe:
    """One attach, which begins at once and is undone as soon as the broker has answered. Create it outside the I/O thread.

    Like any attach, it may create a missing node. The broker handles it before the links that the session attaches later.
    """

    def __init__(self, context: AmqpContext, session: LinkSession, role: LinkRole, name: str) -> None:
        self._context = context
        self._session = session
        self._role = role
        self._destination = Topic(name) if role == "subscribe" else Queue(name)
        self._subject = f"the check of {display_name(self._destination)}"
        self._answer: SignalSafeFuture[str] = SignalSafeFuture(context.clock)
        context.loop.post(self._attach, self._answer)  # a loop that ends before the attach fails this argument
        if context.dead:
            self._answer.fail(context.lost_error())

    def refusal(self, deadline: float | None) -> str:
        """Wait for the answer. Return the broker's reason for refusing the link, or an empty string if it has accepted the link."""
        return self._answer.wait(deadline, self._subject)

    # -- methods that run on the I/O thread -------------------------------------------------------------------------

    def _attach(self, *_: Any) -> None:
        try:
            self._session.check_open()
            self._link = self._create_link()
        except EngineError as error:
            self._answer.fail(limit_reached(self._subject, error))
        except JmsClientError as error:
            self._answer.fail(error)
        else:
            self._link.owner = self
            self._session.add_member(self)

    def _create_link(self) -> Link:
        name = self._context.link_name("probe")
        address = self._context.product.address_format.address(self._destination)
        if self._role == "send":
            return self._session.handle.sender(name, sender_source(name), target_of(self._destination, address))
        # A link that asks for copies does not count towards a queue's limit of consumers.
        spec = ReceiverSpec(destination=self._destination, kind="browse", selector=self._selector)
        return self._session.handle.receiver(name, source_of(spec, address, modified=False), Target(name))

    @property
    def _selector(self) -> str | None:
        """A selector that keeps a new subscription empty. If a queue has the topic's name, Artemis fails to remove it at once.

        An existing subscription gets none, because Artemis closes the connection if that has another selector.
        """
        return "1 = 0" if self._role == "subscribe" and SEPARATOR not in self._destination.name else None

    def on_event(self) -> None:
        """Handle an event of the link."""
        link = self._link
        if link.remote_closed or (link.remote_open and not link.refused):
            link.owner = None
            link.close()
            self._session.remove_member(self)
            self._answer.set_result(str(link.condition or "no reason was given") if link.refused or link.condition else "")

    def lost(self, error: JmsClientError) -> None:
        """Handle the end of the session or connection."""
        self._session.remove_member(self)
        self._answer.fail(error)
