"""Declares queues on a broker that does not create them on demand (as observed on RabbitMQ 4.0).

An existing queue is used as it is, whatever its type and arguments. A missing queue is declared with the type that the URL
parameter `declare` specifies, and with `DLQ` as its dead letter queue. A subscription is a queue bound to the topic exchange. Calls
block for one round trip per request.
"""

from __future__ import annotations

import json
import logging
import secrets
import threading
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Literal
from urllib.parse import quote, unquote

from jmsclient.destination import Destination, Queue, Topic, display_name
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError, JmsClientError
from jmsclient.events import emit
from jmsclient.transport.brokers.replies import is_reply_queue
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.openings import QueueUnavailableError
from jmsclient.transport.subscriptions import definition_changed
from jmsclient_amqp.connection.context import AmqpContext, SourceQueue
from jmsclient_amqp.connection.errors import exceeds_frame, link_refused, queue_unavailable
from jmsclient_amqp.links.rabbitmq.bindings import Binding, Bindings
from jmsclient_amqp.links.rabbitmq.link_pair import BLOCKS_PUBLISHERS, BlockedError, LinkPair, RabbitMqReply, RefusedError
from jmsclient_amqp.links.rabbitmq.subscription_names import TOPIC_EXCHANGE, SubscriptionNames
from jmsclient_amqp.products.addresses import DEAD_LETTER_EXCHANGE

DEAD_LETTER_QUEUE: Final = "DLQ"
_SHARED_QUEUE_SETTINGS: Final = {
    "durable": True,
    "auto_delete": True,
    "arguments": {"x-queue-type": "classic", "x-expires": 60_000},
}
"""The queue settings for a non-durable shared subscription.

RabbitMQ 4.3 refuses transient queues, so the queue is durable. The expiry removes a queue that a broker crash left behind.
"""
TOPIC_ARGUMENT: Final = "jmsclient-topic"
"""The queue argument that records the topic of a durable subscription, because a client cannot list a queue's bindings."""
_DEFAULT_DELIVERY_LIMIT: Final = 20
_ALARM_INTERVAL: Final = 0.5
_CONSUMER_EXIT_TIMEOUT: Final = 2.0
"""Seconds to wait for the broker to remove a subscription's consumer that was just closed or lost its connection."""
_ELECTION_TIMEOUT: Final = 10.0
"""Seconds to wait for a quorum queue to elect a leader. The link is then attached anyway, and the broker reports any error."""
_POLL_INTERVAL: Final = 0.05


class DeclaredQueues:
    """Looks up queues and declares missing queues for one connection. Call it from any thread except the I/O thread."""

    def __init__(self, context: AmqpContext) -> None:
        self.error_queues: set[str] = set()
        """The queues that are declared without a delivery limit, because each listing of dead letters counts as a delivery."""
        self._context = context
        self._declare = context.settings.declare
        self._link_pair = LinkPair(context)
        self._warned_queues: set[str] = set()
        self._bindings = Bindings(self.request)
        self._names = SubscriptionNames(context.container if context.has_client_id else "", self.get_queue, self._bindings)
        self._postponed_declarations: set[tuple[str, Destination]] = set()

    # -- declaring the queues of senders and receivers --------------------------------------------------------------

    def declare_for_sender(self, destination: Destination, deadline: float | None) -> bool:
        """Declare the queue of a sender if it is missing. Topics and exchanges need no declaration.

        A missing reply queue or temporary queue belongs to a requester, so it raises InvalidDestinationError instead.

        Return whether the queue's arguments make it refuse messages when it is full. Clients cannot see a policy's limit.
        """
        if isinstance(destination, Topic) or self._context.product.address_format.exchange(destination):
            return False
        name = self._queue_name(destination)
        may_declare = not is_reply_queue(destination) and not self._context.product.is_temporary(Queue(name))
        queue = self._ensure_queue(name, deadline) if may_declare else self.get_queue(name, deadline)
        if queue is None:
            raise InvalidDestinationError(f"there is no queue {name!r}, and a reply declares none; the requester must declare it")
        arguments = queue.get("arguments", {})
        has_limit = "x-max-length" in arguments or "x-max-length-bytes" in arguments
        return has_limit and arguments.get("x-overflow") != "drop-head"

    def declare_for_receiver(self, spec: ReceiverSpec, deadline: float | None) -> SourceQueue:
        """Declare and bind the queue of a receiver as necessary. During a resource alarm, assume that the queue exists."""
        try:
            if isinstance(spec.destination, Topic):
                return _source_queue(self._declare_subscription(spec, deadline))
            name = self._queue_name(spec.destination)
            queue = self._ensure_queue(name, deadline, stream=spec.destination.offset is not None)
            self._bind(name, spec.destination, deadline)
            return _source_queue(queue)
        except BlockedError:
            if spec.kind == "topic":
                raise
            return self._assume_source(spec)

    def _queue_name(self, destination: Destination) -> str:
        if destination.name.startswith(DEAD_LETTER_EXCHANGE):
            raise InvalidDestinationError(f"{destination.name} can only be an error_destination; name the exchange or its queue")
        name = self._context.product.address_format.queue_name(destination)
        if (size := len(queue_path(name))) > (limit := self._context.engine.max_frame):  # no link could attach to that queue
            raise exceeds_frame(f"queue {name!r}", f"its address has {size} bytes, but max_frame_bytes is {limit}")
        return name

    def _bind(self, name: str, destination: Destination, deadline: float | None) -> None:
        for text in destination.bindings:
            exchange, _, key = text.partition("/")
            binding = Binding(unquote(exchange), key, name)
            if self._bindings.find(binding, deadline):
                continue
            if self._declare == "no":
                raise InvalidDestinationError(f"there is no binding of {binding}, and ?declare=no creates none; create it first")
            self._bindings.add(binding, deadline)

    # -- attaching receivers during a resource alarm ----------------------------------------------------------------

    def _assume_source(self, spec: ReceiverSpec) -> SourceQueue:
        destination = spec.destination
        name = self._queue_name(destination) if spec.name is None else self._names.unique(spec.name, durable=spec.kind != "shared")
        previous = getattr(spec.resume, "source", None)
        if isinstance(previous, SourceQueue):
            source = previous
            name = unquote(previous.address.rpartition("/")[2])
        else:
            source = SourceQueue(address=queue_path(name), dead_letters=Queue(DEAD_LETTER_QUEUE))
            text = (
                f"queue {name!r} is consumed without inspecting it: {BLOCKS_PUBLISHERS}. Missing bindings are added afterwards, "
                f"the default error destination is {DEAD_LETTER_QUEUE}, and a stream without an offset skips its earlier messages"
            )
            emit("amqp", "blocked", text, level=logging.WARNING, destination=destination.address)
        if (name, destination) not in self._postponed_declarations:
            self._postponed_declarations.add((name, destination))
            arguments = (name, destination, source)
            threading.Thread(target=self._retry_after_alarm, args=arguments, name="jmsclient-declare", daemon=True).start()
        return source

    def _retry_after_alarm(self, name: str, destination: Destination, assumed: SourceQueue) -> None:
        while not self._context.dead:
            try:
                self._verify_and_bind(name, destination, assumed)
            except BlockedError:
                self._context.clock.wakeup().wait(_ALARM_INTERVAL)
                continue
            except JmsClientError as error:
                if not self._context.dead:
                    text = f"a consumer that started during a resource alarm must be restarted: {error}"
                    emit("amqp", "declaration_failed", text, level=logging.ERROR, destination=destination.address)
            break
        self._postponed_declarations.discard((name, destination))

    def _verify_and_bind(self, name: str, destination: Destination, assumed: SourceQueue) -> None:
        queue = self.get_queue(name, None)
        if queue is None:
            return  # the queue is missing, so the consumer's attach has already failed and reported that
        self._bind(name, destination, None)
        if isinstance(destination, Topic) and not self._bindings.find(Binding(TOPIC_EXCHANGE, destination.name, name), None):
            raise IllegalStateError(f"queue {name!r} is subscribed to another topic than {display_name(destination)}")
        if queue.get("type") == "stream" and assumed.type is None and destination.offset is None:
            raise IllegalStateError(f"queue {name!r} is a stream, so released messages are skipped; give it an offset")
        if isinstance(destination, Topic):
            self._ensure_dead_letter_queue(name, queue, None)

    # -- queues -----------------------------------------------------------------------------------------------------

    def _ensure_queue(self, name: str, deadline: float | None, *, stream: bool = False) -> Mapping[str, Any]:
        """Return the details of a queue, and declare it first if it is missing."""
        queue = self.get_queue(name, deadline)
        if queue is None and stream:
            if self._declare == "no":
                raise InvalidDestinationError(f"there is no stream {name!r}, and ?declare=no creates none; create it first")
            return self._create(name, {"durable": True, "arguments": {"x-queue-type": "stream"}}, deadline)
        if queue is None:
            if self._declare == "no":
                raise InvalidDestinationError(
                    f"there is no queue {name!r}, and ?declare=no creates none; {self._manual_instructions(name)}"
                )
            if name != DEAD_LETTER_QUEUE and self.get_queue(DEAD_LETTER_QUEUE, deadline) is None:
                self._create_durable(DEAD_LETTER_QUEUE, deadline)
            queue = self._create_durable(name, deadline)
        elif name != DEAD_LETTER_QUEUE:
            self._warn_of_drops(name, queue)
        return self._wait_for_leader(queue, deadline)

    def _wait_for_leader(self, queue: Mapping[str, Any], deadline: float | None) -> Mapping[str, Any]:
        """Wait until a quorum queue has a leader, and return its details.

        The broker already reports a queue while another connection is still creating it. If a consumer attaches at that point, the
        broker ends its session with `noproc`.
        """
        clock = self._context.clock
        wait_until = clock.monotonic() + _ELECTION_TIMEOUT
        while queue.get("type") == "quorum" and "leader" not in queue and clock.monotonic() < wait_until:
            clock.wakeup().wait(_POLL_INTERVAL)
            queue = self.get_queue(queue["name"], deadline) or queue
        return queue

    def get_queue(self, name: str, deadline: float | None) -> Mapping[str, Any] | None:
        """Return the broker's details of a queue, or None if the queue does not exist."""
        reply = self.request("GET", queue_path(name), None, deadline, f"to inspect queue {name!r}", allowed_statuses=(404,))
        return None if reply.status == 404 else reply.body

    def _create_durable(self, name: str, deadline: float | None, **arguments: str) -> Mapping[str, Any]:
        try:
            return self._create(name, {"durable": True, "arguments": self.default_arguments(name) | arguments}, deadline)
        except ConfigurationError as error:
            raise ConfigurationError(f"there is no queue {name!r}, and {error}; {self._manual_instructions(name)}") from error

    def _create(self, name: str, settings: Mapping[str, Any], deadline: float | None) -> Mapping[str, Any]:
        reply = self.declare(name, settings, deadline)
        if reply.status != 409:
            return reply.body  # type: ignore[no-any-return]
        # Another client declared the queue first, with different settings.
        return self.get_queue(name, deadline) or self._create(name, settings, deadline)

    def declare(self, name: str, settings: Mapping[str, Any], deadline: float | None) -> RabbitMqReply:
        """Declare a queue. The status is 201 if it was created, 200 if it already existed, and 409 if its settings differ."""
        put = partial(
            self.request, "PUT", queue_path(name), settings, deadline, f"to create queue {name!r}", allowed_statuses=(409,)
        )
        try:
            return put()
        except IllegalStateError:  # If two connections declare the same queue at the same time, the second gets an internal error.
            return put()

    def default_arguments(self, name: str) -> dict[str, Any]:
        """Return the default arguments for a new queue with this name."""
        quorum = self._declare != "classic"
        # The dead letter queue has no dead letter queue of its own, so it must not have a delivery limit.
        if name == DEAD_LETTER_QUEUE:
            return {"x-queue-type": "quorum", "x-delivery-limit": -1} if quorum else {"x-queue-type": "classic"}
        at_least_once = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"} if quorum else {}
        routing = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD_LETTER_QUEUE}
        unlimited = {"x-delivery-limit": -1} if quorum and name in self.error_queues else {}
        return {"x-queue-type": "quorum" if quorum else "classic", **routing, **at_least_once, **unlimited}

    def _manual_instructions(self, name: str) -> str:
        arguments = json.dumps(self.default_arguments(name))
        return f"create it with: rabbitmqadmin declare queue name={name} durable=true arguments='{arguments}'"

    def _warn_of_drops(self, name: str, queue: Mapping[str, Any]) -> None:
        if not _may_drop(queue):
            return
        text = (
            f"queue {name!r} was created without a dead letter exchange: "
            "unless a policy sets one, RabbitMQ drops messages that are rejected or exceed the delivery limit (20 by default)"
        )
        self._warn_once(name, text)

    def _warn_once(self, name: str, text: str) -> None:
        if name not in self._warned_queues:
            self._warned_queues.add(name)
            emit("amqp", "drops_dead_letters", text, level=logging.WARNING, destination=Queue(name).address)

    # -- subscriptions ----------------------------------------------------------------------------------------------

    def _declare_subscription(self, spec: ReceiverSpec, deadline: float | None) -> Mapping[str, Any]:
        topic = spec.destination.name
        if spec.name is None:
            name = f"jmsclient.subscription.{secrets.token_hex(8)}"
            queue = self._create(name, {"durable": False, "exclusive": True, "auto_delete": True}, deadline)
        else:
            shared = spec.kind == "shared"
            name = self._names.unique(spec.name, durable=False) if shared else self._names.durable(spec.name, topic, deadline)
            queue = self._wait_for_leader(self._ensure_subscription_queue(name, spec, deadline), deadline)
        if not self._bindings.find(binding := Binding(TOPIC_EXCHANGE, topic, name), deadline):
            self._bindings.add(binding, deadline)
        self._ensure_dead_letter_queue(name, queue, deadline)
        return queue

    def _ensure_dead_letter_queue(self, name: str, queue: Mapping[str, Any], deadline: float | None) -> None:
        """Declare `DLQ` for the subscription queue `name`. A refusal only warns, because a subscriber needs no right to `DLQ`."""
        if queue.get("arguments", {}).get("x-dead-letter-routing-key") != DEAD_LETTER_QUEUE:
            return
        try:
            if self.get_queue(DEAD_LETTER_QUEUE, deadline) is None:
                self._ensure_queue(DEAD_LETTER_QUEUE, deadline)
        except (ConfigurationError, IllegalStateError, QueueUnavailableError) as error:
            self._warn_once(name, f"RabbitMQ may drop or hold back the dead letters of queue {name!r}: {error}")

    def _ensure_subscription_queue(self, name: str, spec: ReceiverSpec, deadline: float | None) -> Mapping[str, Any]:
        """Return the queue of a named subscription, and declare it if it is missing.

        A queue of the same name that is bound to another topic is replaced, provided that it has no consumers and `spec` allows it.
        """
        durable = spec.kind != "shared"
        queue = self.get_queue(name, deadline)
        if queue is not None:
            has_same_topic = bool(self._bindings.find(Binding(TOPIC_EXCHANGE, spec.destination.name, name), deadline))
            # The queue is not bound yet if another process is creating it, or died while doing so.
            created_for = queue.get("arguments", {}).get(TOPIC_ARGUMENT)
            has_same_topic |= created_for == spec.destination.name
            if spec.keep_existing and not has_same_topic:
                raise definition_changed(spec, "another topic" if created_for is None else f"topic {created_for!r}")
            if spec.kind == "durable" or not has_same_topic:
                self._check_unused(str(spec.name), name, deadline)
            if has_same_topic:
                return queue
            self.delete(name, deadline)
        if durable:
            return self._create_durable(name, deadline, **{TOPIC_ARGUMENT: spec.destination.name})
        return self._create(name, _SHARED_QUEUE_SETTINGS, deadline)

    def get_subscription(self, name: str, deadline: float | None) -> Mapping[str, Any] | None:
        """Return the details of a durable subscription's queue, or None if the subscription does not exist."""
        return self.get_queue(self._names.durable(name, None, deadline), deadline)

    def unsubscribe(self, name: str, deadline: float | None) -> None:
        """Delete the queue of a durable subscription. Implements `TransportSession.unsubscribe`."""
        queue = self._names.durable(name, None, deadline)
        if self.get_queue(queue, deadline) is None:
            raise InvalidDestinationError(f"there is no durable subscription {name!r}")
        self._check_unused(name, queue, deadline)
        self.delete(queue, deadline)

    def _check_unused(self, subscription: str, name: str, deadline: float | None) -> None:
        clock = self._context.clock
        wait_until = clock.monotonic() + _CONSUMER_EXIT_TIMEOUT
        while (self.get_queue(name, deadline) or {}).get("consumer_count"):
            if clock.monotonic() >= wait_until:
                raise IllegalStateError(f"subscription {subscription!r}: a consumer is open on it")
            clock.wakeup().wait(_POLL_INTERVAL)

    def delete(self, name: str, deadline: float | None) -> None:
        """Delete a queue even if it has consumers. Deleting a missing queue is not an error."""
        self.request("DELETE", queue_path(name), None, deadline, f"to delete queue {name!r}")

    # -- temporary destinations -------------------------------------------------------------------------------------

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        """Create a temporary destination. A queue is exclusive to this connection, and a topic needs no declaration."""
        name = f"jmsclient.temporary.{secrets.token_hex(8)}"
        if kind == "topic":
            return Topic(name)
        self._create(name, {"durable": False, "exclusive": True}, deadline)
        return Queue(name)

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        """Delete a temporary destination. The caller has checked that this connection has no receiver on it."""
        if not isinstance(destination, Topic):
            self.delete(destination.name, deadline)

    # -- requests ---------------------------------------------------------------------------------------------------

    def request(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None,
        deadline: float | None,
        purpose: str,
        allowed_statuses: tuple[int, ...] = (),
    ) -> RabbitMqReply:
        """Send a management request. An error status raises the matching error unless it is in `allowed_statuses`."""
        try:
            reply = self._link_pair.call(method, path, body, deadline)
        except BlockedError as error:
            raise BlockedError(f"unable {purpose}: {error}; try again when it has cleared") from None
        except RefusedError as error:
            raise link_refused(purpose, error.condition) from None
        if reply.status >= 300 and reply.status not in allowed_statuses:
            reason = f"{reply.body} ({reply.status})"
            raise queue_unavailable(purpose, reason) or InvalidDestinationError(f"the broker refused {purpose}: {reason}")
        return reply


def queue_path(name: str) -> str:
    """Return the path of a queue, which serves both in management requests and as a link address."""
    return f"/queues/{quote(name, safe='')}"


def _may_drop(queue: Mapping[str, Any]) -> bool:
    """Return whether the queue drops messages at its delivery limit.

    A policy may prevent that, but clients cannot read policies.
    """
    arguments = queue.get("arguments", {})
    return queue.get("type") == "quorum" and "x-dead-letter-exchange" not in arguments and arguments.get("x-delivery-limit") != -1


def _delivery_limit(arguments: Mapping[str, Any]) -> int | None:
    limit: int = arguments.get("x-delivery-limit", _DEFAULT_DELIVERY_LIMIT)
    return limit if limit >= 0 else None


def _source_queue(queue: Mapping[str, Any]) -> SourceQueue:
    arguments = queue.get("arguments", {})
    dead_letter_key = arguments.get("x-dead-letter-routing-key") if arguments.get("x-dead-letter-exchange") == "" else None
    timeout = arguments.get("x-consumer-timeout")
    return SourceQueue(
        address=queue_path(str(queue["name"])),
        type=str(queue.get("type")),
        dead_letters=Queue(str(dead_letter_key or DEAD_LETTER_QUEUE)),
        may_drop_released=_may_drop(queue) and bool(queue.get("message_count")),
        drops_after=_delivery_limit(arguments) if _may_drop(queue) else None,
        hold_limit=timeout / 1000 if isinstance(timeout, int) else None,
    )
