"""Checks that an address is a queue, because brokers also confirm messages that they route nowhere."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Final

from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    JmsClientError,
    MessageFormatError,
    RequestTimeoutError,
    ResourceAllocationError,
)
from jmsclient.message import Content
from jmsclient.message.dead_letter import FAILED_AT
from jmsclient.transport.contract import Arrival, NotAQueueError, ReceiverSpec
from jmsclient_amqp.administration.exchange_routes import exchange_route
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.engine.performatives import Target
from jmsclient_amqp.links.rabbitmq.declared_queues import DeclaredQueues
from jmsclient_amqp.products.profiles import ProductProfile
from jmsclient_amqp.session import AmqpSession

if TYPE_CHECKING:
    from jmsclient_amqp.administration.artemis.control import ArtemisControl

_TOPIC_ERRORS: Final = ("not configured for queue", "Incorrect Routing Type")
_NO_ANYCAST_QUEUE_ERRORS: Final = ("amqp:not-found", *_TOPIC_ERRORS)
_MAX_CHECKED_QUEUES: Final = 1024
_DISCARD_UNROUTABLE: Final = "DISCARD_UNROUTABLE"
"""The target capability with which Broker-J marks an exchange that drops unroutable messages."""


class QueueCheck:
    """Implements `Transport.check_queue` for one connection. Call it from any thread except the I/O thread."""

    def __init__(self, context: AmqpContext, open_session: Callable[..., AmqpSession]) -> None:
        self._context = context
        self._open_session = open_session
        self._can_list_queues = True
        self._checked_queues: set[str] = set()

    def __call__(self, destination: Destination, messages: Sequence[Content], deadline: float | None) -> Destination:
        product = self._context.product
        _check_name(product, destination)
        if isinstance(queues := self._context.queues, DeclaredQueues):
            if any(_is_dead_letter_for(destination, message) for message in messages):
                queues.error_queues.add(product.address_format.queue_name(destination))
            return exchange_route(queues, product.address_format, destination, messages, deadline)
        if product.provider == "artemis" and self._can_list_queues and (route := self._find_artemis_route(destination, messages)):
            return route
        if product.queue_check is not None:
            self._attach(destination, deadline)
        return destination

    def check_sender(self, destination: Destination, deadline: float | None) -> None:
        """Raise NotAQueueError if Artemis has only a topic with this queue's name. Each queue that passes is checked once."""
        if self._context.product.queue_check != "browse" or not isinstance(destination, Queue):
            return
        if destination.name in self._checked_queues or self._context.product.is_temporary(destination):
            return
        try:
            session = self._open_session(transacted=False, deadline=deadline)
        except ResourceAllocationError:  # the connection has no session to spare, so rely on the broker's confirmation
            return
        try:
            refusal = _browser_refusal(session, destination, deadline)
        finally:
            with suppress(JmsClientError):
                session.close(deadline)
        if any(text in refusal for text in _TOPIC_ERRORS):
            raise NotAQueueError(
                f"{display_name(destination)} is not a queue but a topic, so Artemis would discard the message; "
                f"send to topic:///{destination.name}, or give the queue another name"
            )
        if len(self._checked_queues) >= _MAX_CHECKED_QUEUES:
            self._checked_queues.clear()
        self._checked_queues.add(destination.name)

    @cached_property
    def _control(self) -> ArtemisControl:
        from jmsclient_amqp.administration.artemis.control import ArtemisControl  # imported late because few connections need it

        return ArtemisControl(self._context)

    def _find_artemis_route(self, destination: Destination, messages: Sequence[Content]) -> Destination | None:
        from jmsclient_amqp.administration.artemis.routing import find_route

        try:
            return find_route(self._control, destination, messages)
        except (NotAQueueError, ConnectionLostError):
            raise
        except JmsClientError as error:
            self._can_list_queues = not isinstance(error, ConfigurationError | RequestTimeoutError)
            return None

    def _attach(self, destination: Destination, deadline: float | None) -> None:
        session = self._open_session(transacted=False, deadline=deadline)
        try:
            target = session.open_sender(destination, deadline).link.remote_terminus  # attaching may create the queue
            if isinstance(target, Target) and _DISCARD_UNROUTABLE in [str(capability) for capability in target.capabilities]:
                raise NotAQueueError.of(destination)
            if self._context.product.queue_check == "browse":
                refusal = _browser_refusal(session, destination, deadline)
                if any(text in refusal for text in _NO_ANYCAST_QUEUE_ERRORS):
                    raise NotAQueueError.of(destination)
        finally:
            with suppress(JmsClientError):
                session.close(deadline)


def _check_name(product: ProductProfile, destination: Destination) -> None:
    """Raise NotAQueueError if the broker treats this queue name as a list of topics or as an exchange.

    An exchange is allowed if the broker reports unrouted messages instead of confirming them.
    """
    address_format = product.address_format
    if address_format.exchange(destination) and not product.releases_unheard:
        raise NotAQueueError.of(destination)
    if address_format.topic_prefix and all(
        part.strip().startswith(address_format.topic_prefix) for part in address_format.address(destination).split(",")
    ):
        raise NotAQueueError.of(destination)


def _is_dead_letter_for(destination: Destination, message: Content) -> bool:
    """Return whether a worker is dead-lettering the message to `destination`. A requeued one still names its error queue."""
    with suppress(MessageFormatError):
        return message.header("destination") == destination.address and FAILED_AT in message.properties()
    return False


def _browser_refusal(session: AmqpSession, destination: Destination, deadline: float | None) -> str:
    """Attach a browser. Return the reason why the broker refuses the address, or an empty string."""
    # Use only the address part, because a fully qualified name would also attach to a multicast queue.
    address = Queue(destination.name.partition("::")[0] or destination.name)
    try:
        session.open_receiver(ReceiverSpec(destination=address, kind="browse"), _IdleSink(), deadline)
    except (InvalidDestinationError, IllegalStateError) as error:
        return str(error)
    except ConfigurationError:
        pass  # The user lacks the permission to browse, so skip the check and rely on the broker's confirmation of the send.
    return ""


class _IdleSink:
    """The sink of a receiver that never grants credit."""

    def delivered(self, batch: list[Arrival]) -> None: ...

    def closed(self, error: Exception | None) -> None: ...

    def recall(self) -> None: ...
