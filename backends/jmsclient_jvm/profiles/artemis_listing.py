"""Asks Artemis about a subscription with a management message, because only its own Java client has a call for that."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from typing import Any, Final

import jpype

from jmsclient.destination import Destination
from jmsclient.message.json_text import parse_json
from jmsclient.transport.brokers.artemis_queues import SEPARATOR, QueueDefinition
from jmsclient.transport.brokers.artemis_subscriptions import check_listed_subscription

_MANAGEMENT_ADDRESS: Final = "activemq.management"
_TIMEOUT_MILLISECONDS: Final = 10_000
_AUTO_ACKNOWLEDGE: Final = 1
_NON_PERSISTENT: Final = 1


def check_through_management(connection: Any, destination: Destination, *, check_addresses: bool) -> None:
    """Raise NotAQueueError if a send to `topic:///TOPIC::QUEUE` reaches no subscriber. Do nothing without management rights."""
    name = destination.name.partition(SEPARATOR)[2]
    entries = _list_queues(connection, "name", "EQUALS", name)
    if entries is None:
        return
    queues = (
        QueueDefinition(entry["address"], is_subscription=entry["routingType"] != "ANYCAST", selector=entry.get("filter"))
        for entry in entries
        if entry["name"] == name
    )
    check_listed_subscription(destination, next(queues, None), check_addresses=check_addresses)


def may_have_filter(connection: Any, selector: str) -> bool:
    """Return False only if the broker lists no queue with this selector. A subscription's queue has no predictable name."""
    return _list_queues(connection, "filter", "CONTAINS", selector.strip()) != []


def _list_queues(connection: Any, field: str, operation: str, value: str) -> list[dict[str, str]] | None:
    """Return a list of at most one matching entry, or None if the broker refuses the request or does not answer."""
    query = json.dumps({"field": field, "operation": operation, "value": value})
    with suppress(jpype.JException), closing(connection.createSession(False, _AUTO_ACKNOWLEDGE)) as session:
        answer = _call(session, "listQueues", [query, 1, 1])
        with suppress(ValueError, LookupError, TypeError):  # the answer is an error's text, or missing
            return list(parse_json(parse_json(answer)[0])["data"])
    return None


def _call(session: Any, operation: str, arguments: list[object]) -> str:
    """Return the text of the broker's answer, or an empty string."""
    producer = session.createProducer(session.createQueue(_MANAGEMENT_ADDRESS))
    producer.setDeliveryMode(_NON_PERSISTENT)
    reply_queue = session.createTemporaryQueue()
    try:
        with closing(session.createConsumer(reply_queue)) as consumer:
            request = session.createTextMessage(json.dumps(arguments))
            request.setStringProperty("_AMQ_ResourceName", "broker")
            request.setStringProperty("_AMQ_OperationName", operation)
            request.setJMSReplyTo(reply_queue)
            producer.send(request)
            reply = consumer.receive(_TIMEOUT_MILLISECONDS)
            return str(reply.getText()) if hasattr(reply, "getText") else ""
    finally:
        reply_queue.delete()
