"""Read-only queries for the queues of Artemis, their messages and the consumers that hold messages.

A topic is treated as the queues of its subscriptions. Available messages are read over a browsing link, which returns all of them
with their delivery counts. Delayed and held messages come from management listings, which have fewer details. Call the methods from
any thread except the I/O thread.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jmsclient.destination import Destination, Queue, Topic, display_name
from jmsclient.errors import InvalidDestinationError
from jmsclient.selector import Selector
from jmsclient.transport.administration import MessageHolder, MessageInfo, oldest_first
from jmsclient.transport.brokers.artemis_queues import TEMPORARY_NAME
from jmsclient_amqp.administration.artemis.control import ArtemisControl
from jmsclient_amqp.administration.artemis.vocabulary import content_of
from jmsclient_amqp.administration.browser import Browser, info_of
from jmsclient_amqp.connection.container_id import parse_host_and_pid

OWNER_PREFIX: Final = "consumer-"
"""The prefix that turns Artemis's consumer number into an owner name."""
_CONSUMER_NAME: Final = re.compile(r"\[id=[^:]*:([^:]*):(\d+),")
"""Extracts the session id and the consumer id from a consumer's name."""


class ListedQueue(NamedTuple):
    """An entry in Artemis's queue listing. It stands for a queue, or for one subscription of a topic."""

    destination: Destination
    attributes: Mapping[str, Any]

    @property
    def name(self) -> str:
        return str(self.attributes["name"])

    @property
    def resource(self) -> str:
        return f"queue.{self.name}"

    @property
    def client_queue(self) -> Queue:
        """The destination with which clients address this queue: `ADDRESS::NAME`, or only `NAME` if the address
        has the same name.
        """
        address = self.attributes["address"]
        return Queue(self.name if address == self.name else f"{address}::{self.name}")

    @property
    def subscription(self) -> str:
        """The name of the subscription that this queue holds, preceded by its client id and a dot if it has one."""
        return self.name.removesuffix(":global").replace("\\.", ".")

    def counter(self, name: str) -> int:
        return int(self.attributes[name])


class ArtemisQueues:
    """Queries the queues of Artemis over one connection."""

    def __init__(self, control: ArtemisControl, browser: Browser) -> None:
        self._control = control
        self._browser = browser

    def destinations(self) -> list[Destination]:
        """Return the broker's destinations, except temporary and internal destinations."""
        queues = [
            ListedQueue(Queue(entry["name"]), entry).client_queue
            for entry in self._control.list_all("listQueues")
            if entry["routingType"] == "ANYCAST" and entry["temporary"] == entry["internalQueue"] == "false"
        ]
        topics = [
            Topic(entry["name"])
            for entry in self._control.list_all("listAddresses")
            if "MULTICAST" in entry["routingTypes"]
            and entry["internal"] == "false"
            and not entry["name"].startswith(("activemq.", "$"))
            and not TEMPORARY_NAME.fullmatch(entry["name"])
        ]
        return sorted([*queues, *topics], key=lambda destination: destination.address)

    def queues_of(self, destination: Destination) -> list[ListedQueue]:
        """Return the queues of a destination. Raises InvalidDestinationError if the destination does not exist."""
        if not isinstance(destination, Topic):
            entries = self._control.list_all("listQueues", "name", destination.name.rpartition("::")[2])
            if not entries:
                raise InvalidDestinationError(f"there is no queue {display_name(destination)}")
            return [ListedQueue(destination, entries[0])]
        entries = [
            entry
            for entry in self._control.list_all("listQueues", "address", destination.name)
            if entry["routingType"] == "MULTICAST"
        ]
        if not entries and not self._control.list_all("listAddresses", "name", destination.name):
            raise InvalidDestinationError(f"there is no topic {display_name(destination)}")
        return [ListedQueue(destination, entry) for entry in entries]

    def durable_subscriptions(self) -> list[ListedQueue]:
        """Return the queues of all durable subscriptions."""
        return [
            ListedQueue(Topic(entry["address"]), entry)
            for entry in self._control.list_all("listQueues")
            if entry["routingType"] == "MULTICAST" and entry["durable"] == "true" and entry["internalQueue"] == "false"
        ]

    # -- messages ---------------------------------------------------------------------------------------------------

    def visible(self, queue: ListedQueue, selector: str | None) -> list[MessageInfo]:
        """Return all messages that are available to consumers."""
        return self._browser.browse(queue.client_queue, selector, lambda arrival, wall: info_of(arrival, queue.destination, wall))

    def first_visible(self, queue: ListedQueue) -> list[MessageInfo]:
        """Return at most the first 200 available messages, without fetching their bodies."""
        return [self._info(queue, entry, "visible") for entry in self._control.call_json(queue.resource, "listMessagesAsJSON", "")]

    def delayed(self, queue: ListedQueue, selection: Selector | None) -> list[MessageInfo]:
        """Return the scheduled messages that are not due yet."""
        if not queue.counter("scheduledCount"):
            return []
        entries = self._control.call_json(queue.resource, "listScheduledMessagesAsJSON")
        return [self._info(queue, entry, "delayed") for entry in entries if _is_selected(queue, entry, selection)]

    def held(self, queue: ListedQueue, selection: Selector | None) -> list[MessageInfo]:
        """Return the messages that consumers hold, with their owners."""
        if not queue.counter("deliveringCount"):
            return []
        consumers = self._control.call_json(queue.resource, "listConsumersAsJSON")
        owners = {(entry["sessionID"], str(entry["consumerID"])): f"{OWNER_PREFIX}{entry['sequentialId']}" for entry in consumers}
        messages = []
        for holder in self._control.call_json(queue.resource, "listDeliveringMessagesAsJSON"):
            match = _CONSUMER_NAME.search(holder["consumerName"])
            owner = owners.get((match[1], match[2])) if match else None
            messages += [
                self._info(queue, entry, "receive", owner) for entry in holder["elements"] if _is_selected(queue, entry, selection)
            ]
        return messages

    def _info(self, queue: ListedQueue, entry: Mapping[str, Any], state: str, owner: str | None = None) -> MessageInfo:
        content = content_of(entry, queue.destination)
        return MessageInfo(
            message_id=content.message_id,
            destination=queue.destination.address,
            state=state,
            owner=owner,
            age=None if content.timestamp is None else max(0.0, self._browser.clock.wall() - content.timestamp),
            delivery_count=None,
            priority=content.priority,
            persistent=content.persistent,
            size=None,
        )

    # -- consumers --------------------------------------------------------------------------------------------------

    def consumer(self, owner: str) -> Mapping[str, Any] | None:
        """Return the listing entry of the consumer with this owner name, or None."""
        number = owner.removeprefix(OWNER_PREFIX)
        if number == owner or not number.isdecimal():
            return None
        return next(iter(self._control.list_all("listConsumers", "id", number)), None)

    def holders(self, destination: Destination | None) -> list[MessageHolder]:
        """Return the consumers that hold unsettled messages."""
        names = None if destination is None else {queue.name for queue in self.queues_of(destination)}
        holders = [
            _holder(entry)
            for entry in self._control.list_all("listConsumers")
            if int(entry["messagesInTransit"]) and (names is None or entry["queue"] in names)
        ]
        return oldest_first(holders)


def _is_selected(queue: ListedQueue, entry: Mapping[str, Any], selection: Selector | None) -> bool:
    return selection is None or selection(content_of(entry, queue.destination))


def _holder(entry: Mapping[str, Any]) -> MessageHolder:
    host, process = parse_host_and_pid(entry["clientID"])
    kind = Topic if entry["queueType"] == "multicast" else Queue
    return MessageHolder(
        owner=f"{OWNER_PREFIX}{entry['id']}",
        destination=kind(entry["address"]).address,
        messages=int(entry["messagesInTransit"]),
        client=entry["clientID"] or None,
        address=entry["remoteAddress"] or None,
        host=host,
        process=process,
        since=int(entry["lastDeliveredTime"]) / 1000 or None,
        outcomes=("release",),
        ends="consumer",
    )
