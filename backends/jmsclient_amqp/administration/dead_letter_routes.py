"""Finds the queue to which a broker moves the messages that a consumer rejects."""

from __future__ import annotations

from functools import cached_property
from urllib.parse import unquote

from jmsclient.destination import Topic
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.administration.artemis.control import BROKER, ArtemisControl
from jmsclient_amqp.administration.management_node import REQUEST_TIMEOUT
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.links.rabbitmq.declared_queues import DeclaredQueues


class DeadLetterRoutes:
    """The dead letter queue lookups of one connection. They wait for the broker, so they must not run on the I/O thread."""

    def __init__(self, context: AmqpContext) -> None:
        self._context = context

    def queue_for(self, spec: ReceiverSpec, address: str) -> str | None:
        """Return the dead letter queue of a receiver attached to `address`, or None if a rejection might delete the message.

        Raises:
            JmsClientError: The broker refused the query or did not answer.
        """
        product = self._context.product
        queues = self._context.queues
        if isinstance(queues, DeclaredQueues):
            return self._rabbitmq_queue_for(queues, unquote(address.removeprefix(product.address_format.queue_prefix)))
        match product.provider:
            case "artemis":
                return self._artemis_queue_for(spec)
            case "activemq" if spec.kind in ("queue", "durable") and "DLQ" not in address.split("."):
                # Assume ActiveMQ Classic's default dead letter policy, because the actual policy cannot be queried over AMQP.
                return product.dead_letters
            case "service-bus" if not address.lower().endswith("$deadletterqueue"):
                return f"{address}/$DeadLetterQueue"
        return None

    @cached_property
    def _artemis(self) -> ArtemisControl:
        return ArtemisControl(self._context)

    def _artemis_queue_for(self, spec: ReceiverSpec) -> str | None:
        address, qualified, _ = spec.destination.name.partition("::")
        if not qualified and not isinstance(spec.destination, Topic):  # a queue's name may differ from its address
            address = next((queue["address"] for queue in self._artemis.list_all("listQueues", "name", address)), address)
        settings = self._artemis.call_json(BROKER, "getAddressSettingsAsJSON", address)
        target = settings.get("deadLetterAddress")
        if not target or target == address:
            return None
        if self._artemis.call_json(BROKER, "getAddressSettingsAsJSON", target).get("addressFullMessagePolicy") in ("DROP", "FAIL"):
            return None
        has_accepting_queue = any(
            not queue.get("filter") and queue.get("purgeOnNoConsumers") != "true" and queue.get("enabled") != "false"
            for queue in self._artemis.list_all("listQueues", "address", target)
        )
        return str(target) if has_accepting_queue or settings.get("autoCreateDeadLetterResources") else None

    def _rabbitmq_queue_for(self, queues: DeclaredQueues, name: str) -> str | None:
        deadline = self._context.clock.deadline(REQUEST_TIMEOUT)
        arguments = (queues.get_queue(name, deadline) or {}).get("arguments", {})
        target = arguments.get("x-dead-letter-routing-key")
        if arguments.get("x-dead-letter-exchange") != "" or not target or target == name:
            return None
        return None if queues.get_queue(target, deadline) is None else str(target)
