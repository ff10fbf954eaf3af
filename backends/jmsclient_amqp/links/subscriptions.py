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
    """Deletes a durable subscription by attaching a link with its name and no source, and then closing that link.

    A subscription without a client id belongs to no container, so the link identifies it through the desired capabilities `shared`
    and `global`. If another client consumes from such a subscription, the broker silently keeps the subscription. A second attach
    therefore checks that it was deleted.
    """

    def __init__(self, context: AmqpContext, session: LinkSession, name: str, future: SignalSafeFuture[None]) -> None:
        self._context = context
        self._session = session
        self._name = name
        self._future = future
        self._is_global = not context.has_client_id
        self._subscription_exists = False
        self._is_verifying = False
        self._link: ReceivingLink | None = None

    def begin(self) -> None:
        """Attach the link that looks up the subscription."""
        name = global_link_name(self._name) if self._is_global else self._name
        desired = ("shared", "global") if self._is_global else ()
        self._link = self._session.handle.receiver(name, None, Target(name), desired=desired)
        self._link.owner = self

    def on_event(self) -> None:
        """Handle an event of the link."""
        link = self._link
        if link is None:
            return
        if link.remote_closed:
            self._link = None
            self._on_detached(link.condition)
        elif not self._subscription_exists and link.remote_open and not link.refused:
            self._subscription_exists = True
            link.close()

    def _on_detached(self, condition: Condition | None) -> None:
        """Handle the end of the link. Either the broker refused the attach, or this object closed the link."""
        if self._is_verifying:
            in_use = f"subscription {self._name!r}: a consumer is open on it"
            self._end(IllegalStateError(in_use) if self._subscription_exists else None)
        elif not self._subscription_exists:
            self._end(self._refusal_error(condition))
        elif self._is_global:
            self._subscription_exists, self._is_verifying = False, True
            self.begin()
        else:
            self._end(None)

    def _refusal_error(self, condition: Condition | None) -> JmsClientError:
        if condition is None or condition.name == "amqp:not-found":
            return InvalidDestinationError(f"there is no durable subscription {self._name!r}")
        if condition.name in ("amqp:resource-locked", "amqp:illegal-state"):
            return IllegalStateError(f"subscription {self._name!r}: a consumer is open on it ({condition})")
        return link_refused(f"to delete the subscription {self._name!r}", condition)

    def lost(self, error: JmsClientError) -> None:
        """Handle the end of the session or connection."""
        self._end(error)

    def _end(self, error: JmsClientError | None) -> None:
        self._session.remove_member(self)
        self._context.untrack(self._future)
        if error is None:
            self._future.set_result(None)
        else:
            self._future.fail(error)
