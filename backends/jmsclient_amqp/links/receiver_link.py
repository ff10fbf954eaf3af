"""Attaches and detaches the link of a receiver, and checks the broker's response to the attach. Runs on the I/O thread."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import Enum

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import display_name
from jmsclient.errors import IllegalStateError, InvalidSelectorError, JmsClientError, UnsupportedFeatureError
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.connection.context import AmqpContext, LinkSession, SessionMember
from jmsclient_amqp.connection.errors import is_type_mismatch, link_lost, link_refused
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.performatives import Source, Target
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.links.termini import SELECTOR, requested_filters, source_of
from jmsclient_amqp.links.unreceivable import UnreceivableDeliveries


class Phase(Enum):
    """The lifecycle of a receiver's link. Only the I/O thread changes the phase."""

    ATTACHING = "attaching"
    OPEN = "open"
    STOPPING = "stopping"
    """The receiver is closed and its credit is being drained. Messages that still arrive are released."""
    LINGERING = "lingering"
    """The receiver is closed and has no credit. The link stays until its messages are settled (IF-27)."""
    RECYCLING = "recycling"
    """The link is briefly detached, so that other consumers get its released messages."""
    REATTACHING = "reattaching"
    DETACHING = "detaching"
    CLOSED = "closed"


class ReceiverLink:
    """The link of one receiver, with its name, its phase and, on some brokers, its own AMQP session.

    Args:
        context: The connection.
        session: The receiver's session.
        spec: The destination and options of the receiver.
        owner: The receiver. It gets the events of the link, and is a member of `session` while the link exists.
        takes_all: Whether read ahead takes every message, so that the broker may send all messages pre-settled.
        on_released: Called with the numbers of deliveries that the broker has taken back.
    """

    endpoint: ReceivingLink
    """The engine's link object, which is replaced at each attach."""

    def __init__(
        self,
        context: AmqpContext,
        session: LinkSession,
        spec: ReceiverSpec,
        owner: SessionMember,
        *,
        takes_all: bool,
        on_released: Callable[[range], None],
    ) -> None:
        self.description = f"a consumer of {display_name(spec.destination)}"
        self.address = context.product.address_format.address(spec.destination)
        self.offset: bytes | None = None
        """The encoded start position in a stream."""
        self.phase = Phase.ATTACHING
        self.attaching: SignalSafeFuture[None] | None = None
        """The future of the first attach, until the broker responds."""
        self.own_session: Session | None = None
        """The receiver's own AMQP session, if the broker needs one session per receiver."""
        self._context = context
        self._product = context.product
        self._session = session
        self._spec = spec
        self._owner = owner
        self._takes_all = takes_all
        self._on_released = on_released
        self._durable = spec.kind in ("durable", "shared_durable") and not context.product.needs_queue_declaration
        self._name: str | None = None
        self._unreceivable: UnreceivableDeliveries | None = None  # tracks the current link; created on first use

    # -- attaching --------------------------------------------------------------------------------------------------

    def attach(self, future: SignalSafeFuture[None]) -> None:
        """Send the first attach. Raises EngineError if the broker allows no more links or sessions."""
        context = self._context
        spec = self._spec
        try:
            name = self._name = context.link_name("receiver") if spec.name is None else context.link_names.acquire(spec)
        except IllegalStateError as error:
            future.fail(error)
            self.phase = Phase.CLOSED
            return
        self.attaching = context.track_attach(future, self._session, self.description)
        self._session.add_member(self._owner)
        self._create_endpoint(name)

    def check_attach(self) -> JmsClientError | None:
        """Handle the broker's response to the first attach, if it has arrived. Return an error if the link must end."""
        endpoint = self.endpoint
        spec = self._spec
        future = self.attaching
        assert future is not None
        if self.own_session is not None and self.own_session.remote_closed:  # some brokers refuse a link by ending its session
            condition, self.own_session = self.own_session.condition, None
            other_address = (
                self._product.address_format.existing_queue_address(spec.destination) if is_type_mismatch(condition) else None
            )
            if other_address is None or other_address == self.address or self._name is None:
                return link_refused(self.description, condition)
            self.address = other_address
            self._create_endpoint(self._name)
        elif endpoint.remote_closed:
            return link_refused(self.description, endpoint.condition, selector=spec.selector is not None)
        elif endpoint.remote_open and not endpoint.refused:
            missing = requested_filters(spec) - _applied_filters(endpoint)
            if missing:
                endpoint.close_or_detach()
                return _missing_filter_error(missing, self.description)
            self.attaching = None
            self.phase = Phase.OPEN
            self._context.untrack(future)
            future.set_result(None)
        return None

    def recycle(self) -> None:
        """Detach the link temporarily. Call `reattach` when the broker has confirmed the detach."""
        self.phase = Phase.RECYCLING
        self.endpoint.close_or_detach()

    def reattach(self) -> None:
        """Attach again after `recycle`. A named subscription keeps its link name."""
        name = self._name if self._spec.name is not None else None
        self._create_endpoint(name or self._context.link_name("receiver"))
        self.phase = Phase.REATTACHING

    def _create_endpoint(self, name: str) -> None:
        # On RabbitMQ 4, a subscription is a queue.
        spec = replace(self._spec, kind="queue") if self._product.needs_queue_declaration else self._spec
        source = source_of(
            spec,
            self.address,
            modified=self._product.modified,
            global_share=not self._context.has_client_id,
            durable_queue=self._product.durable_queues,
            offset=self.offset,
        )
        session = self._session.handle
        if self._product.session_per_receiver:
            session = self.own_session = self.own_session or self._context.sessions.begin(self._owner)
            session.on_released = self._on_released
        pre_settled = spec.pre_settled or spec.kind == "browse" or self._takes_all
        self.endpoint = session.receiver(name, source, Target(name), pre_settled=pre_settled)
        self.endpoint.owner = self._owner
        self.endpoint.durable = self._durable
        self.endpoint.skips_oversized = True
        self._forget_unreceivable()

    # -- unreceivable deliveries ------------------------------------------------------------------------------------

    def unreceivable(self) -> UnreceivableDeliveries:
        """Return the tracker of the current link's oversized and undecodable deliveries, creating it if necessary."""
        if self._unreceivable is None:
            context = self._context
            self._unreceivable = UnreceivableDeliveries(context, self.endpoint, self._spec, self.address, context.loop.post)
        return self._unreceivable

    def release_unreceivable(self) -> None:
        """Return the unreceivable deliveries to the broker, because the link is about to close."""
        if self._unreceivable is not None:
            self._unreceivable.release()

    def release_expired_unreceivable(self, numbers: range) -> None:
        """Settle the oversized or undecodable deliveries in `numbers`, which the broker has requeued after its consumer timeout."""
        if self._unreceivable is not None:
            self._unreceivable.release_expired(numbers)

    def _forget_unreceivable(self) -> None:
        if self._unreceivable is not None:
            self._unreceivable.clear()
            self._unreceivable = None

    # -- detaching --------------------------------------------------------------------------------------------------

    def detach(self, condition: Condition | None, on_timeout: Callable[[], None]) -> None:
        """Close the link, or only detach it if a close would delete its subscription.

        Args:
            condition: The error to send to the broker.
            on_timeout: Called if the broker does not confirm the end of the link's own session in time.
        """
        self.phase = Phase.DETACHING
        self.release_unreceivable()
        session = self.own_session
        if session is None or self._durable:
            self.endpoint.close_or_detach(condition)
            return
        # Close the link before ending the session. A close requeues unsettled messages without incrementing their delivery count,
        # but the end of the session may increment it.
        if self._product.confirms_link_close:
            self.endpoint.close(condition)
        session.end(condition)
        if self._product.end_timeout is not None:
            self._context.loop.call_later(self._product.end_timeout, lambda: on_timeout() if self.own_session is session else None)

    def lost_error(self) -> JmsClientError:
        """Return the error that explains why the link or its own session was closed."""
        closed = self.endpoint if self.own_session is None or self.endpoint.condition is not None else self.own_session
        return link_lost(self.description, closed.condition, protocol_violation=closed.failed)

    def end(self, error: JmsClientError) -> None:
        """Fail a pending attach with `error`, and free the link's name and session."""
        future, self.attaching = self.attaching, None
        if future is not None:
            self._context.untrack(future)
            future.fail(error)
        self.phase = Phase.CLOSED
        self._forget_unreceivable()
        if self.own_session is not None:
            self.own_session.end()
            self.own_session = None
        if self._name is not None:
            self._context.link_names.release(self._name)
        self._session.remove_member(self._owner)


def _applied_filters(link: ReceivingLink) -> frozenset[str]:
    """Return the names of the filters that the broker has confirmed (IF-26)."""
    source = link.remote_terminus
    filters = source.filter if isinstance(source, Source) else None
    return frozenset(str(key) for key in filters) if isinstance(filters, dict) else frozenset()


def _missing_filter_error(missing: frozenset[str], description: str) -> JmsClientError:
    if SELECTOR in missing:
        return InvalidSelectorError(
            f"the broker did not confirm that it applies the selector of {description}; filter in the application"
        )
    return UnsupportedFeatureError(f"the broker did not confirm that it applies {', '.join(sorted(missing))} to {description}")
