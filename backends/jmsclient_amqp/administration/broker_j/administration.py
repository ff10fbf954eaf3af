"""Implements `connection.administration` for Qpid Broker-J through its management node.

Broker-J cannot pause consumption, so moves and deletes run while consumers are active, and skip the messages that consumers hold
(T17 in `docs/reference/in-flight.md`). Broker-J's own delete operations also remove held messages. A delete therefore moves the
messages to a scratch queue and deletes that queue. Broker-J can report a message as moved although it stayed, so the queue is
listed again afterwards (IF-35). Call the methods from any thread except the I/O thread.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from jmsclient.destination import Destination, Queue, Topic, display_name, parse_destination
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError, UnsupportedFeatureError
from jmsclient.selector import compile_selector
from jmsclient.transport.administration import (
    DestinationStatistics,
    ManagementResult,
    MessageHolder,
    MessageInfo,
    SubscriptionInfo,
    checked_ids,
    checked_target,
)
from jmsclient.transport.contract import Outcome, ReceiverSpec, SourceStatus, Verb
from jmsclient_amqp.administration.broker_j.control import CONFLICT, CONNECTION, EXCHANGE, QUEUE, BrokerJControl
from jmsclient_amqp.administration.broker_j.queues import STATES, BrokerJQueues
from jmsclient_amqp.administration.broker_j.settings import QUEUE_SETTINGS, attributes
from jmsclient_amqp.administration.browser import Browser
from jmsclient_amqp.administration.partial import (
    UNKNOWN_STATISTICS,
    DestinationLike,
    PartialAdministration,
    becomes_true,
    check_state,
    checked_verb,
    unknown_owner_message,
)
from jmsclient_amqp.administration.results import ResultCollector
from jmsclient_amqp.administration.sent_ids import listed_id, sent_id
from jmsclient_amqp.connection.context import AmqpContext

_MAX_REPORTED_IDS: Final = 200
"""The maximum number of ids in the result when a whole queue is moved or deleted. Further messages are only counted."""
_STATISTIC_NAMES: Final = {
    "messages_received": "totalEnqueuedMessages",
    "messages_high": "availableMessagesHighWatermark",
    "messages_expired": "totalExpiredMessages",
    "bytes_current": "availableBytes",
    "bytes_pending": "unacknowledgedBytes",
    "bytes_high": "availableBytesHighWatermark",
    "bytes_received": "totalEnqueuedBytes",
    "bytes_removed": "totalDequeuedBytes",
    "consumers_current": "consumerCount",
}
"""Maps the fields of `DestinationStatistics` to the names of Broker-J's statistics."""


_SKIP_REASONS: Final = {**STATES, "Available": "stayed: the target had no room, or the message arrived during the move"}


class _RemovalCandidates(NamedTuple):
    """The messages to remove from a queue, as listed before the operation.

    Attributes:
        available: Broker-J's numbers for the messages that no consumer holds, or None for the whole queue.
        has_consumers: Whether the queue has consumers, which may receive a message before it is moved.
    """

    name: str
    messages: list[dict[str, Any]]
    available: list[int] | None
    has_consumers: bool
    collector: ResultCollector


class BrokerJAdministration(PartialAdministration):
    """The administration of a Qpid Broker-J."""

    product = "Qpid Broker-J"
    unsupported_reasons = {  # noqa: RUF012  # this class attribute is never modified
        **dict.fromkeys(
            ("pause_production", "pause_insertion", "pause_consumption"),
            "does not support pausing; move and delete work with active consumers and skip the messages that they hold",
        ),
        "create_quota": "has no shared quotas; limit a single queue with create_queue(messages_maximum=…)",
    }

    def __init__(self, context: AmqpContext, browser: Browser) -> None:
        self._control = BrokerJControl(context)
        self._queues = BrokerJQueues(self._control, browser)

    def _existing_queue_name(self, destination: DestinationLike) -> str:
        """Return the queue's name. Raises InvalidDestinationError if the queue does not exist."""
        parsed = parse_destination(destination)
        if isinstance(parsed, Topic):
            raise UnsupportedFeatureError(
                f"{display_name(parsed)}: Broker-J does not list a topic's subscriptions; each is a queue, see destinations()"
            )
        self._control.call_queue(parsed.name, "READ")
        return parsed.name

    # -- inspection -------------------------------------------------------------------------------------------------

    def destinations(self) -> list[Destination]:
        return self._queues.destinations()

    def statistics(self, destination: DestinationLike) -> DestinationStatistics:
        """Return a queue's statistics. For a topic the counts are unknown, because its subscriptions are separate queues."""
        parsed = parse_destination(destination)
        if isinstance(parsed, Topic):
            # Raises if the exchange does not exist.
            self._control.request("READ", type=EXCHANGE, index="object-path", key=parsed.name)
            return replace(UNKNOWN_STATISTICS, production_paused=False, insertion_paused=False, consumption_paused=False)
        name = self._existing_queue_name(parsed)
        delayed = self._queues.count_delayed(name)
        values = self._control.statistics(name, *_STATISTIC_NAMES.values(), "availableMessages", "unacknowledgedMessages")
        held = values["unacknowledgedMessages"]
        return replace(
            UNKNOWN_STATISTICS,
            **{field: values[statistic] for field, statistic in _STATISTIC_NAMES.items()},
            messages_current=max(0, values["availableMessages"] - delayed),
            messages_pending=held + delayed,
            pending_by_kind=replace(UNKNOWN_STATISTICS.pending_by_kind, unborn=delayed, unacknowledged=held, paused=0),
            production_paused=False,
            insertion_paused=False,
            consumption_paused=False,
        )

    def subscriptions(self, name: str | None = None) -> list[SubscriptionInfo]:
        return [
            SubscriptionInfo(name=subscription, client_id=client_id, statistics=self.statistics(Queue(queue)))
            for queue, client_id, subscription in self._queues.durable_subscriptions()
            if name in (None, subscription)
        ]

    def source_status(self, spec: ReceiverSpec) -> SourceStatus:
        name = spec.destination.name
        if spec.name is not None:
            names = [queue for queue, _, subscription in self._queues.durable_subscriptions() if subscription == spec.name]
            if not names:
                raise InvalidDestinationError(f"there is no durable subscription {spec.name!r}")
            name = names[0]
        is_permanent = self._control.call_queue(name, "READ").get("lifetimePolicy") in (None, "PERMANENT")
        return SourceStatus(consumers=self._control.statistic(name, "consumerCount"), needs_consumers=not is_permanent)

    def reset_statistics(self, destination: DestinationLike) -> None:
        """Set the high-water marks to the current values. Broker-J also resets the totals to 0."""
        self._control.call_queue(self._existing_queue_name(destination), "resetStatistics")

    def messages(self, destination: DestinationLike, selector: str | None = None, state: str | None = None) -> list[MessageInfo]:
        """List the messages. A selector matches only available messages, because Broker-J shows no properties for the rest."""
        selection = compile_selector(selector)
        check_state(state)
        name = self._existing_queue_name(destination)
        messages = self._queues.messages(name) if selection is None else self._queues.selected(name, selection)
        return [message for message in messages if state in (None, message.state)]

    def holders(self, destination: DestinationLike | None = None) -> list[MessageHolder]:
        return self._queues.holders(None if destination is None else self._existing_queue_name(destination))

    # -- changing messages ------------------------------------------------------------------------------------------

    def move(
        self,
        destination: DestinationLike,
        target: DestinationLike,
        selector: str | None = None,
        *,
        message_ids: Sequence[str] | None = None,
    ) -> ManagementResult:
        ids = checked_ids(message_ids)
        name = self._existing_queue_name(destination)
        target_name = self._existing_queue_name(checked_target(Queue(name), target))
        return self._move_and_verify(self._find_candidates(name, selector, ids), target_name)

    def delete(
        self, destination: DestinationLike, selector: str | None = None, *, message_ids: Sequence[str] | None = None
    ) -> ManagementResult:
        ids = checked_ids(message_ids)
        if compile_selector(selector) is None and ids is None:
            raise ConfigurationError("delete: give a selector or message_ids; to delete everything, use drain")
        return self._delete(self._find_candidates(self._existing_queue_name(destination), selector, ids))

    def drain(self, destination: DestinationLike) -> ManagementResult:
        return self._delete(self._find_candidates(self._existing_queue_name(destination), None, None))

    def _delete(self, candidates: _RemovalCandidates) -> ManagementResult:
        """Move the messages to a scratch queue that has no consumers, and delete that queue."""
        scratch_queue = f"jmsclient.deleted.{secrets.token_hex(8)}"
        self._control.request("CREATE", {"name": scratch_queue, "durable": True}, type=QUEUE)
        try:
            result = self._move_and_verify(candidates, scratch_queue)
            self._control.call_queue(scratch_queue, "DELETE")
        except ConfigurationError as error:
            raise ConfigurationError(f"{error}; the messages removed so far are on {scratch_queue}") from error
        return result

    def _find_candidates(self, name: str, selector: str | None, message_ids: tuple[str, ...] | None) -> _RemovalCandidates:
        """List the selected messages. If a whole queue without consumers is selected, list at most `_MAX_REPORTED_IDS` messages."""
        selection = compile_selector(selector)
        collector = ResultCollector(message_ids, has_selector=selection is not None)
        has_consumers = self._control.statistic(name, "consumerCount") > 0
        messages = self._queues.list_entries(name, _MAX_REPORTED_IDS if collector.selects_all and not has_consumers else None)
        if selection is not None:
            selected = {sent_id(str(message.message_id)) for message in self._queues.selected(name, selection)}
            messages = [message for message in messages if message.get("messageId") in selected]
        messages = [message for message in messages if collector.includes(listed_id(message.get("messageId")))]
        available = (
            None
            if collector.selects_all and not has_consumers
            else [message["id"] for message in messages if message["state"] == "Available"]
        )
        return _RemovalCandidates(name, messages, available, has_consumers, collector)

    def _move_and_verify(self, candidates: _RemovalCandidates, target: str) -> ManagementResult:
        """Move the available messages, then list both queues to check the result. A moved message keeps its Broker-J number."""
        collector = candidates.collector
        removed = self._request_move(candidates, target)
        remaining = {message["id"]: message for message in self._queues.list_entries(candidates.name)}
        removed = [number for number in removed if number not in remaining]
        consumed = (
            set(removed) - {message["id"] for message in self._queues.list_entries(target)} if candidates.has_consumers else set()
        )
        stayed = [*remaining.values()]
        if not collector.selects_all:
            moved = set(removed)
            stayed = [remaining.get(message["id"], message) for message in candidates.messages if message["id"] not in moved]
        ids = {
            message["id"]: listed_id(message.get("messageId"))
            for message in candidates.messages[: _MAX_REPORTED_IDS if collector.selects_all else None]
        }
        in_target = [number for number in removed if number not in consumed]
        collector.done = [ids[number] for number in in_target if number in ids]
        collector.unnamed = len(in_target) - len(collector.done)
        for message in stayed:
            collector.refuse([listed_id(message.get("messageId"))], _SKIP_REASONS[message["state"]])
        collector.refuse([ids.get(number) for number in sorted(consumed)], "a consumer received it, before or after the move")
        return collector.result()

    def _request_move(self, candidates: _RemovalCandidates, target: str) -> list[int]:
        """Request the move, and return the numbers of the messages that Broker-J reports as moved."""
        if candidates.available == []:  # Broker-J would treat an empty list as all messages
            return []
        arguments = {} if candidates.available is None else {"messageIds": candidates.available}
        reported: list[int] = self._control.call_queue(candidates.name, "moveMessages", destination=target, **arguments)
        return reported

    def recover_stuck(self, owner_or_message: str, outcome: Outcome | str = "retry") -> int:
        if not isinstance(owner_or_message, str) or not owner_or_message:
            raise ConfigurationError(f"owner_or_message={owner_or_message!r}: expected an owner's name or a message id")
        if checked_verb(outcome) is not Verb.RETRY:
            raise UnsupportedFeatureError(
                "recover_stuck: Broker-J frees messages by closing their connection, which counts as a delivery; "
                "use outcome='retry'"
            )
        connection = self._queues.connections().get(owner_or_message)
        if connection is None:
            raise InvalidDestinationError(unknown_owner_message(self, self.product, owner_or_message))
        held = sum(holder.messages for holder in self.holders() if holder.owner == owner_or_message)
        self._control.request("DELETE", type=CONNECTION, identity=connection["identity"])
        if not becomes_true(lambda: owner_or_message not in self._queues.connections()):
            raise IllegalStateError(f"{owner_or_message}: Broker-J did not close this connection, which still holds its messages")
        return held

    # -- creating and deleting destinations -------------------------------------------------------------------------

    def _create_queue(self, queue: Queue, settings: dict[str, Any]) -> None:
        self._check_settings(queue, settings, QUEUE_SETTINGS)
        dead_letter_queue = settings["error_destination"]
        if dead_letter_queue == queue.name:  # the queue is its own error destination, so failed messages stay on it
            settings = {**settings, "error_destination": None, "redelivery_limit": -1}
        elif dead_letter_queue is not None:
            self._control.request("CREATE", {"name": dead_letter_queue, "durable": True}, CONFLICT, type=QUEUE)
        queue_attributes = attributes(settings)
        reply = self._control.request("CREATE", {"name": queue.name, "durable": True, **queue_attributes}, CONFLICT, type=QUEUE)
        if reply.status == CONFLICT:
            self._control.call_queue(queue.name, "UPDATE", queue_attributes)

    def _create_topic(self, topic: Topic, settings: dict[str, Any]) -> None:
        self._check_settings(topic, settings.keys() - {"error_destination"}, ())
        self._control.request("CREATE", {"name": topic.name, "qpid-type": "fanout", "durable": True}, CONFLICT, type=EXCHANGE)

    def delete_destination(self, destination: DestinationLike) -> None:
        parsed = parse_destination(destination)
        if isinstance(parsed, Topic):
            self._control.request("DELETE", type=EXCHANGE, index="object-path", key=parsed.name)
            return
        if self._control.statistic(parsed.name, "consumerCount"):
            raise IllegalStateError(f"delete_destination: {display_name(parsed)} has consumers; close them first")
        # Clear the queue before deleting it, because Broker-J dead-letters the messages of a deleted queue. Clearing does not
        # prevent that for delayed messages.
        self._control.call_queue(parsed.name, "clearQueue")
        self._control.call_queue(parsed.name, "DELETE")
