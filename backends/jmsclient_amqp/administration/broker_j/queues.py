"""What is on the queues of Qpid Broker-J, and who holds it: everything that administration looks at, and nothing that it changes.

Whoever holds a message is known by the connection, for only that can be ended. Any thread but the I/O thread.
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
"""What is in front of the number that Broker-J gives a connection."""
STATES: Final = {"Available": "visible", "Held": "delayed", "Acquired": "receive"}
"""What a state is called there; in the order in which messages are told."""
_CONNECTION_NAME: Final = re.compile(r"\[(\d+)\] (.*)")


class QueueConsumer(NamedTuple):
    """A consumer: whose it is, and the name that its connection gave it."""

    owner: str
    name: str


class BrokerJQueues:
    """Looks at the queues of one connection's broker."""

    def __init__(self, control: BrokerJControl, browser: Browser) -> None:
        self._control = control
        self._browser = browser

    def names(self) -> list[str]:
        """The queues that outlive their connection; a durable subscription is one."""
        queues = self._control.query(QUEUE, "name", "lifetimePolicy")
        return [queue["name"] for queue in queues if queue["lifetimePolicy"] in (None, "PERMANENT")]

    def destinations(self) -> list[Destination]:
        """The destinations of the broker, without temporary ones and its own."""
        topics = [
            Topic(exchange["name"]) for exchange in self._control.query(EXCHANGE, "name") if not exchange["name"].startswith("amq.")
        ]
        return sorted([*map(Queue, self.names()), *topics], key=lambda destination: destination.address)

    # -- messages ---------------------------------------------------------------------------------------------------

    def list_entries(self, name: str, limit: int | None = None) -> list[dict[str, Any]]:
        """The messages of a queue as Broker-J lists them, head first; `limit`: no more than the first so many."""
        bounds = {} if limit is None else {"first": 0, "last": limit - 1}
        return [entry for entry in self._control.call_queue(name, "getMessageInfo", **bounds) if entry["state"] in STATES]

    def count_delayed(self, name: str) -> int:
        """How many wait for their time. Only a queue that was told to holds any back, and only a walk through it finds them."""
        supports_delay = str(self._control.call_queue(name, "READ").get("holdOnPublishEnabled")).lower() == "true"
        return sum(entry["state"] == "Held" for entry in self.list_entries(name)) if supports_delay else 0

    def selected(self, name: str, selection: Selector) -> list[MessageInfo]:
        """The messages that a selector chooses among those that can be taken; of others Broker-J shows no properties. The queue is
        there: browsing would make it."""
        queue = Queue(name)
        return self._browser.browse(queue, selection.text, lambda arrival, wall: info_of(arrival, queue, wall))

    def messages(self, name: str) -> list[MessageInfo]:
        """All messages of a queue, by state."""
        consumers = self._consumers()
        entries = self.list_entries(name)
        return [self._info(name, entry, consumers) for state in STATES for entry in entries if entry["state"] == state]

    def _info(self, name: str, entry: Mapping[str, Any], consumers: Mapping[str, QueueConsumer]) -> MessageInfo:
        arrived = parse_timestamp(entry["arrivalTime"])
        consumer = consumers.get(entry.get("deliveredToConsumerId", ""))
        return MessageInfo(
            message_id=listed_id(entry.get("messageId")),
            destination=Queue(name).address,
            state=STATES[entry["state"]],
            owner=None if consumer is None else consumer.owner,
            age=None if arrived is None else max(0.0, self._browser.clock.wall() - arrived),
            delivery_count=int(entry["deliveryCount"]),
            priority=int(entry["priority"]),
            persistent=bool(entry["persistent"]),
            size=int(entry["size"]) + int(entry["headerSize"]),
        )

    # -- who holds them ---------------------------------------------------------------------------------------------

    def _consumers(self) -> dict[str, QueueConsumer]:
        """The consumers of all queues, by identity. A consumer's name there is the number of its connection, that of its session,
        and its own."""
        parts = {
            consumer["identity"]: consumer["name"].split("|", 2) for consumer in self._control.query(CONSUMER, "identity", "name")
        }
        return {identity: QueueConsumer(OWNER_PREFIX + part[0], part[-1]) for identity, part in parts.items()}

    def connections(self) -> dict[str, dict[str, str]]:
        """The connections by owner's name: the identity of each, and the address that it comes from."""
        connections = {}
        for entry in self._control.query(None, "identity", "type", "name"):
            match = _CONNECTION_NAME.fullmatch(str(entry["name"])) if entry["type"] == CONNECTION else None
            if match:
                connections[OWNER_PREFIX + match[1]] = {"identity": entry["identity"], "address": match[2]}
        return connections

    def holders(self, name: str | None) -> list[MessageHolder]:
        """Who has messages of a queue (None: of any)."""
        names = self.names() if name is None else [name]
        busy = [queue for queue in names if self._unacknowledged(queue, missing_ok=name is None)]
        if not busy:
            return []
        consumers, connections = self._consumers(), self.connections()
        holders: list[MessageHolder] = []
        for queue in busy:
            holding = [
                consumers.get(entry.get("deliveredToConsumerId", ""))
                for entry in self.list_entries(queue)
                if entry["state"] == "Acquired"
            ]
            counts = Counter(consumer.owner for consumer in holding if consumer is not None)
            link_names = {consumer.owner: consumer.name for consumer in holding if consumer is not None}
            holders += [
                self._holder(queue, owner, count, link_names[owner], connections[owner])
                for owner, count in counts.items()
                if owner in connections
            ]
        return oldest_first(holders)

    def _unacknowledged(self, queue: str, *, missing_ok: bool) -> int:
        """How many messages of a queue somebody holds. A subscription's queue that was `missing_ok` may be gone by now, or cannot be
        asked by its name: then nobody is known."""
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
