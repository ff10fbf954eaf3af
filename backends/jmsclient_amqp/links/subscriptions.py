"""Deletes a durable subscription by attaching and closing a link of its name (AMQP JMS mapping). Runs on the I/O thread."""

from __future__ import annotations

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import IllegalStateError, InvalidDestinationError, JmsClientError
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.connection.errors import link_refused
from jmsclient_amqp.connection.link_names import global_link_name
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.performatives import Target
from jmsclient_amqp.engine.receiving import ReceivingLink


class SubscriptionRemoval:
    """Deletes a durable subscription: finds it by a link of its name without a source, and closes that (I/O thread).

    One of no client id belongs to no container, so the broker is told what to look for by what the link desires. If somebody else
    consumes from it the broker keeps it and does not say so: so it is looked for once more."""

    def __init__(self, context: AmqpContext, session: LinkSession, name: str, future: SignalSafeFuture[None]) -> None:
        self._context = context
        self._session = session
        self._name = name
        self._future = future
        self._is_global = not context.has_client_id
        self._found = False
        self._is_verifying = False
        self._link: ReceivingLink | None = None

    def begin(self) -> None:
        """Look for the subscription on the broker; what is found is deleted."""
        name = global_link_name(self._name) if self._is_global else self._name
        desired = ("shared", "global") if self._is_global else ()
        self._link = self._session.handle.receiver(name, None, Target(name), desired=desired)
        self._link.owner = self

    def on_event(self) -> None:
        """Something has happened to its link."""
        link = self._link
        if link is None:
            return
        if link.remote_closed:
            self._link = None
            self._on_detached(link.condition)
        elif not self._found and link.remote_open and not link.refused:
            self._found = True
            link.close()

    def _on_detached(self, condition: Condition | None) -> None:
        """The link is: it was refused, or closed by us."""
        if self._is_verifying:
            in_use = f"subscription {self._name!r}: a consumer is open on it"
            self._end(IllegalStateError(in_use) if self._found else None)
        elif not self._found:
            self._end(self._not_found(condition))
        elif self._is_global:
            self._found, self._is_verifying = False, True
            self.begin()
        else:
            self._end(None)

    def _not_found(self, condition: Condition | None) -> JmsClientError:
        if condition is None or condition.name == "amqp:not-found":
            return InvalidDestinationError(f"there is no durable subscription {self._name!r}")
        if condition.name in ("amqp:resource-locked", "amqp:illegal-state"):
            return IllegalStateError(f"subscription {self._name!r}: a consumer is open on it ({condition})")
        return link_refused(f"to delete the subscription {self._name!r}", condition)

    def lost(self, error: JmsClientError) -> None:
        """The session or the connection has ended."""
        self._end(error)

    def _end(self, error: JmsClientError | None) -> None:
        self._session.remove_member(self)
        self._context.untrack(self._future)
        if error is None:
            self._future.set_result(None)
        else:
            self._future.fail(error)
