"""Read-only queries for the queues of Qpid Broker-J, their messages and the connections that hold messages.

The owner of a held message is a connection, because the management interface cannot close a single consumer. Call the methods from
any thread except the I/O thread.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.errors import InvalidDestinationError
from jmsclient.selector import Selector
from jmsclient.transport.administration import MessageHolder, MessageInfo, oldest_first
from jmsclient_amqp.administration.broker_j.control import CONNECTION, CONSUMER, EXCHANGE, QUEUE, BrokerJControl, parse_timestamp
from jmsclient_amqp.administration.browser import Browser, info_of
from jmsclient_amqp.administration.sent_ids import listed_id
from jmsclient_amqp.connection.container_id import parse_host_and_pid

OWNER_PREFIX: Final = "connection-"
"""The prefix that turns Broker-J's connection number into an owner name."""
STATES: Final = {"Available": "visible", "Held": "delayed", "Acquired": "receive"}
"""Maps Broker-J's message states to this library's states, in the order in which messages are listed."""
_SUBSCRIPTION_QUEUE: Final = re.compile(r"qpidsub_/(.+?)_/(.+)_/durable")
_ESCAPES: Final = {"__": "_", "_:": ".", "_O": "(", "_C": ")", "_L": "<", "_R": ">"}
"""The sequences that stand for special characters in the name of a subscription's queue."""
_CONNECTION_NAME: Final = re.compile(r"\[(\d+)\] (.*)")


class QueueConsumer(NamedTuple):
    """A consumer: the owner name of its connection, and its link name."""

    owner: str
    name: str


class BrokerJQueues:
    """Queries the queues of Broker-J over one connection."""

    def __init__(self, control: BrokerJControl, browser: Browser) -> None:
        self._control = control
        self._browser = browser

    def names(self) -> list[str]:
        """Return the names of the permanent queues, including the queues of durable subscriptions."""
        queues = self._control.query(QUEUE, "name", "lifetimePolicy")
        return [queue["name"] for queue in queues if queue["lifetimePolicy"] in (None, "PERMANENT")]

    def destinations(self) -> list[Destination]:
        """Return the broker's destinations, except temporary and built-in destinations."""
        topics = [
            Topic(exchange["name"]) for exchange in self._control.query(EXCHANGE, "name") if not exchange["name"].startswith("amq.")
        ]
        return sorted([*map(Queue, self.names()), *topics], key=lambda destination: destination.address)

    def durable_subscriptions(self) -> list[tuple[str, str | None, str]]:
        """Return the queue name, client id and name of each durable subscription."""
        matches = filter(None, map(_SUBSCRIPTION_QUEUE.fullmatch, self.names()))
        return [(match[0], None if match[1] == "_global_" else _unescape(match[1]), _unescape(match[2])) for match in matches]

    # -- messages ---------------------------------------------------------------------------------------------------

    def list_entries(self, name: str, limit: int | None = None) -> list[dict[str, Any]]:
        """Return Broker-J's entries for a queue's messages, starting at the head. `limit` caps their number."""
        bounds = {} if limit is None else {"first": 0, "last": limit - 1}
        return [entry for entry in self._control.call_queue(name, "getMessageInfo", **bounds) if entry["state"] in STATES]

    def count_delayed(self, name: str) -> int:
        """Count the messages that are not due yet. This scans the queue, but only if the queue has `holdOnPublishEnabled`."""
        supports_delay = str(self._control.call_queue(name, "READ").get("holdOnPublishEnabled")).lower() == "true"
        return sum(entry["state"] == "Held" for entry in self.list_entries(name)) if supports_delay else 0

    def selected(self, name: str, selection: Selector) -> list[MessageInfo]:
        """Return the available messages that match a selector. Broker-J shows no properties for other messages.

        The queue must exist, because browsing would create it.
        """
        queue = Queue(name)
        return self._browser.browse(queue, selection.text, lambda arrival, wall: info_of(arrival, queue, wall))

    def messages(self, name: str) -> list[MessageInfo]:
        """Return all messages of a queue, grouped by state."""
        consumers = self._consumers()
        entries = self.list_entries(name)
        return [self._info(name, entry, consumers) for state in STATES for entry in entries if entry["state"] == state]

    def _info(self, name: str, entry: Mapping[str, Any], consumers: Mapping[str, QueueConsumer]) -> MessageInfo:
        arrived_at = parse_timestamp(entry["arrivalTime"])
        consumer = consumers.get(entry.get("deliveredToConsumerId", ""))
        return MessageInfo(
            message_id=listed_id(entry.get("messageId")),
            destination=Queue(name).address,
            state=STATES[entry["state"]],
            owner=None if consumer is None else consumer.owner,
            age=None if arrived_at is None else max(0.0, self._browser.clock.wall() - arrived_at),
            delivery_count=int(entry["deliveryCount"]),
            priority=int(entry["priority"]),
            persistent=bool(entry["persistent"]),
            size=int(entry["size"]) + int(entry["headerSize"]),
        )

    # -- consumers --------------------------------------------------------------------------------------------------

    def _consumers(self) -> dict[str, QueueConsumer]:
        """Return the consumers of all queues by identity.

        Broker-J names a consumer `connection number|session number|link name`.
        """
        parts = {
            consumer["identity"]: consumer["name"].split("|", 2) for consumer in self._control.query(CONSUMER, "identity", "name")
        }
        return {identity: QueueConsumer(OWNER_PREFIX + part[0], part[-1]) for identity, part in parts.items()}

    def connections(self) -> dict[str, dict[str, str]]:
        """Return the identity and remote address of each connection, by owner name."""
        connections = {}
        for entry in self._control.query(None, "identity", "type", "name"):
            match = _CONNECTION_NAME.fullmatch(str(entry["name"])) if entry["type"] == CONNECTION else None
            if match:
                connections[OWNER_PREFIX + match[1]] = {"identity": entry["identity"], "address": match[2]}
        return connections

    def holders(self, name: str | None) -> list[MessageHolder]:
        """Return the connections that hold messages of the named queue, or of any queue if `name` is None."""
        names = self.names() if name is None else [name]
        queues_with_unacked = [queue for queue in names if self._unacknowledged(queue, missing_ok=name is None)]
        if not queues_with_unacked:
            return []
        consumers = self._consumers()
        connections = self.connections()
        holders: list[MessageHolder] = []
        for queue in queues_with_unacked:
            holding_consumers = [
                consumers.get(entry.get("deliveredToConsumerId", ""))
                for entry in self.list_entries(queue)
                if entry["state"] == "Acquired"
            ]
            counts = Counter(consumer.owner for consumer in holding_consumers if consumer is not None)
            link_names = {consumer.owner: consumer.name for consumer in holding_consumers if consumer is not None}
            holders += [
                self._holder(queue, owner, count, link_names[owner], connections[owner])
                for owner, count in counts.items()
                if owner in connections
            ]
        return oldest_first(holders)

    def _unacknowledged(self, queue: str, *, missing_ok: bool) -> int:
        """Return the number of unacknowledged messages of a queue.

        With `missing_ok`, return 0 for an unknown queue. A subscription's queue may have been deleted since it was listed, or may
        not be addressable by its name.
        """
        try:
            return self._control.statistic(queue, "unacknowledgedMessages")
        except InvalidDestinationError:
            if not missing_ok:
                raise
            return 0

    def _holder(self, queue: str, owner: str, count: int, link_name: str, connection: Mapping[str, str]) -> MessageHolder:
        host, process = parse_host_and_pid(link_name)
        statistics = self._control.request("getStatistics", type=CONNECTION, identity=connection["identity"]).body
        return MessageHolder(
            owner=owner,
            destination=Queue(queue).address,
            messages=count,
            address=connection["address"],
            host=host,
            process=process,
            since=parse_timestamp(statistics.get("lastOutboundMessageTime")),
            outcomes=("retry",),
            ends="connection",
        )


def _unescape(text: str) -> str:
    return re.sub("_.", lambda match: _ESCAPES.get(match[0], match[0]), text)
