"""Finds, creates, reconfigures and deletes destinations and quotas, and tracks the owners of temporary destinations.

Runs under the broker's lock. Replacing a destination's quota fails the sends that wait for the old quota.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable
from typing import Literal

from jmsclient.destination import Destination, Queue, Topic, display_name
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError
from jmsclient.transport.brokers.replies import TemporaryQueueGoneError
from jmsclient_embedded.broker.admission import Admission
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.broker.pause_control import PauseControl
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.broker.topics import Subscription, TopicRoute, Topics
from jmsclient_embedded.pauses import Flags, PauseKind, paused_at_startup
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.queues.quota import Quota
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.store.definitions import (
    Definitions,
    QuotaDefinition,
    SubscriptionDefinition,
    definition,
    quota_key,
    subscription_key,
    topic_key,
)

TEMPORARY_PREFIX = "jmsclient-temporary-"
"""The name prefix that is reserved for temporary destinations."""


class Catalogue:
    """The registry of a broker's destinations and quotas.

    `startup` holds the broker-wide pauses at startup. A value of None leaves the decision to each destination's settings.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        topics: Topics,
        admission: Admission,
        pause_control: PauseControl,
        store_writer: StoreWriter,
        deferred: DeferredActions,
        startup: dict[PauseKind, bool | None],
    ) -> None:
        self.quotas: dict[str, Quota] = {}
        self.temporary: dict[str, object] = {}
        """The connection that created each temporary destination, by address."""
        self._dispatcher = dispatcher
        self._topics = topics
        self._admission = admission
        self._pause_control = pause_control
        self._store_writer = store_writer
        self._deferred = deferred
        self._startup = startup
        self._loading = False
        for pause, paused in startup.items():
            dispatcher.broker_pauses.set(pause, bool(paused))
        dispatcher.on_queue_created = self._on_queue_created
        topics.on_topic_created = self._on_topic_created
        topics.on_durable_created = self._on_durable_created
        topics.on_durable_deleted = self._on_durable_deleted

    # -- lookup ----------------------------------------------------------------------------------------------------------

    def route(self, destination: Destination) -> DispatchQueue | TopicRoute:
        """Return the route to a destination, creating it on first use.

        Raises TemporaryQueueGoneError for a temporary destination that does not exist.
        """
        if destination.name.startswith(TEMPORARY_PREFIX) and destination.address not in self.temporary:
            raise TemporaryQueueGoneError(f"{display_name(destination)}: this temporary destination was deleted or never existed")
        if isinstance(destination, Topic):
            return self._topics.topic(destination.name)
        return self._dispatcher.get_queue(destination.name)

    def existing(self, destination: Destination) -> DispatchQueue | TopicRoute:
        """Return the route to a destination without creating it. Raises InvalidDestinationError if it does not exist."""
        route = (
            self._topics.topics.get(destination.name)
            if isinstance(destination, Topic)
            else self._dispatcher.queues.get(destination.name)
        )
        if route is None:
            raise InvalidDestinationError(
                f"{display_name(destination)}: there is no such destination; create it, or send to it first"
            )
        return route

    def queues_of(self, destination: Destination | None) -> list[DispatchQueue]:
        """Return the dispatch queues of an existing destination, or of all destinations if `destination` is None."""
        if destination is None:
            return list(self._dispatcher.queues.values())
        route = self.existing(destination)
        return [route] if isinstance(route, DispatchQueue) else route.queues

    def quotas_of(self, destination: Destination | None) -> list[Quota]:
        """Return the quota of the topic `destination` as a list, or the quotas of all topics if `destination` is None."""
        route = None if destination is None else self.existing(destination)
        return [topic.quota for topic in self._topics.topics.values() if topic.quota is not None and route in (None, topic)]

    def flags(self, destination: Destination | None) -> Flags:
        """Return the pause flags of an existing destination, or the broker-wide flags if `destination` is None."""
        return self._dispatcher.broker_pauses if destination is None else self.existing(destination).flags

    def destinations(self) -> list[Destination]:
        """Return all queues and topics, sorted by URI."""
        queues = [
            dispatch_queue.destination
            for name, dispatch_queue in self._dispatcher.queues.items()
            if name not in self._topics.subscriptions
        ]
        topics = [topic.destination for topic in self._topics.topics.values()]
        return sorted((*queues, *topics), key=lambda destination: destination.address)

    # -- creating and reconfiguring --------------------------------------------------------------------------------------

    def define_queue(self, name: str, settings: QueueSettings) -> None:
        """Create a queue with these settings, or reconfigure it if it exists. Raises ConfigurationError."""
        quota = self._quota_for(settings, self._dispatcher.queues.get(name))
        dispatch_queue = self._dispatcher.queues.get(name)
        if dispatch_queue is None:
            dispatch_queue = self._dispatcher.queues[name] = DispatchQueue(
                name, settings, inherited_pauses=(self._dispatcher.broker_pauses,)
            )
            self._set_startup_pauses(dispatch_queue.flags, settings)
        self._apply_settings(dispatch_queue, [dispatch_queue.queue], settings, quota)
        dispatch_queue.queue.on_crossing = self._on_threshold_crossed
        self._pause_control.refresh(dispatch_queue)
        self._define(name, settings)
        self._update_error_destinations()

    def define_topic(self, name: str, settings: QueueSettings) -> None:
        """Create a topic with these settings, or reconfigure it and its subscriptions if it exists."""
        quota = self._quota_for(settings, self._topics.topics.get(name))
        topic = self._topics.topic(name)
        self._apply_settings(topic, [dispatch_queue.queue for dispatch_queue in topic.queues], settings, quota)
        topic.settings = settings
        topic.quota = quota
        for dispatch_queue in topic.queues:
            self._pause_control.refresh(dispatch_queue)
        self._define(topic_key(name), settings)
        self._update_error_destinations()

    def _update_error_destinations(self) -> None:
        if not self._loading:
            settings = [
                self._dispatcher.defaults,
                *(dispatch_queue.settings for dispatch_queue in self._dispatcher.queues.values()),
            ]
            settings += [topic.settings for topic in self._topics.topics.values()]
            self._dispatcher.error_destinations = frozenset(setting.error_destination for setting in settings)

    def define_quota(self, name: str, quota_definition: QuotaDefinition) -> None:
        """Create or change a quota, and admit the blocked sends that now fit."""
        quota = self.quotas.get(name)
        if quota is None:
            quota = self.quotas[name] = Quota(name, on_capacity=self._admission.on_quota_freed)
        quota.bytes_maximum, quota.messages_maximum = quota_definition.bytes_maximum, quota_definition.messages_maximum
        quota.policy = "preemptive" if quota_definition.policy == "preemptive" else "fifo"
        quota.notify_capacity()
        self._define(quota_key(name), quota_definition)

    def _quota_for(self, settings: QueueSettings, route: DispatchQueue | TopicRoute | None) -> Quota | None:
        if settings.quota is not None:
            shared_quota = self.quotas.get(settings.quota)
            if shared_quota is None:
                raise ConfigurationError(f"quota={settings.quota!r}: there is no such quota; create it first with create_quota")
            return shared_quota
        if settings.bytes_maximum < 0 and settings.messages_maximum < 0:
            return None
        own_quota = None if route is None else route.quota
        if own_quota is None or own_quota.name is not None:
            own_quota = Quota(None, on_capacity=self._admission.on_quota_freed)
        own_quota.bytes_maximum, own_quota.messages_maximum = settings.bytes_maximum, settings.messages_maximum
        return own_quota

    def _apply_settings(
        self, route: DispatchQueue | TopicRoute, queues: Iterable[MessageQueue], settings: QueueSettings, quota: Quota | None
    ) -> None:
        old_quota = route.quota
        for queue in queues:
            queue.settings = settings
            if queue.quota is not quota:
                if queue.quota is not None:
                    queue.quota.members.remove(queue)
                queue.quota = quota
                if quota is not None:
                    quota.members.append(queue)
        if old_quota is not None and old_quota is not quota:
            self._admission.fail_waiters(route, old_quota)
            old_quota.notify_capacity()
        if quota is not None:
            quota.notify_capacity()

    def _on_queue_created(self, dispatch_queue: DispatchQueue) -> None:
        """Initialise a queue that was created on first use or for a subscription."""
        dispatch_queue.queue.on_crossing = self._on_threshold_crossed
        if dispatch_queue.destination.scheme == "queue":
            self._set_startup_pauses(dispatch_queue.flags, dispatch_queue.settings)
            quota = self._quota_for(dispatch_queue.settings, None)
            if quota is not None:
                self._apply_settings(dispatch_queue, [dispatch_queue.queue], dispatch_queue.settings, quota)
        dispatch_queue.refresh()

    def _on_topic_created(self, topic: TopicRoute) -> None:
        """Apply the default settings to a new topic."""
        self._set_startup_pauses(topic.flags, topic.settings)
        topic.quota = self._quota_for(topic.settings, None)

    def _set_startup_pauses(self, flags: Flags, settings: QueueSettings) -> None:
        template = self._dispatcher.defaults
        for pause, broker_wide in self._startup.items():
            if broker_wide is None:
                name = f"{pause.value}_paused_at_startup"
                flags.set(pause, paused_at_startup(None, getattr(settings, name), getattr(template, name)))

    def _on_threshold_crossed(self, queue: MessageQueue, measure: str, above: bool) -> None:
        address = self._dispatcher.queues[queue.name].destination.address if queue.name in self._dispatcher.queues else queue.name
        name, text = ("threshold_high", "rose to its high") if above else ("threshold_low", "fell to its low")
        count = queue.stats.bytes_current if measure == "bytes" else queue.stats.current
        self._deferred.add_event(
            name, f"{measure} on {display_name(address)} {text} threshold", queue=queue.name, what=measure, count=count
        )

    # -- loading ----------------------------------------------------------------------------------------------------

    def load(self, definitions: Definitions) -> None:
        """Create the quotas, destinations and subscriptions that the store defines. Call this before loading the messages."""
        self._loading = True
        for name, quota in definitions.quotas.items():
            self.define_quota(name, quota)
        for name, settings in definitions.queues.items():
            self.define_queue(name, settings)
        for name, settings in definitions.topics.items():
            self.define_topic(name, settings)
        for queue_name, subscription in definitions.subscriptions.items():
            self._topics.add(subscription, queue_name, durable=True, origin=subscription.client_id)
        self._loading = False
        self._update_error_destinations()

    def _define(self, key: str, value: QueueSettings | QuotaDefinition | SubscriptionDefinition | None) -> None:
        if not self._loading:
            self._store_writer.define(key, None if value is None else definition(value))

    def _on_durable_created(self, subscription: Subscription) -> None:
        self._define(subscription_key(subscription.dispatch_queue.queue.name), subscription.definition)

    def _on_durable_deleted(self, subscription: Subscription) -> None:
        self._define(subscription_key(subscription.dispatch_queue.queue.name), None)

    # -- deletion and temporary destinations -----------------------------------------------------------------------------

    def delete(self, destination: Destination, discard: Callable[[DispatchQueue], None]) -> None:
        """Delete a destination and all of its messages. Raises IllegalStateError if it is in use."""
        self._check_unused(destination)
        if any(dispatch_queue.queue.uncommitted for dispatch_queue in self.queues_of(destination)):
            raise IllegalStateError(f"{display_name(destination)} has messages in open transactions; commit or roll back first")
        self._remove(destination, discard)
        self._update_error_destinations()

    def delete_temporary(
        self, destination: Destination, discard: Callable[[DispatchQueue], None], *, connection_closing: bool = False
    ) -> None:
        """Delete a temporary destination. Messages sent to it in open transactions are discarded when those transactions commit.

        `connection_closing` skips the check for consumers, because only the closing connection could have had any.
        """
        if destination.address not in self.temporary:
            return
        if not connection_closing:
            self._check_unused(destination)
        self._remove(destination, discard)

    def _check_unused(self, destination: Destination) -> None:
        if any(dispatch_queue.consumers or dispatch_queue.queue.is_held for dispatch_queue in self.queues_of(destination)):
            raise IllegalStateError(
                f"{display_name(destination)} has consumers, or messages that are not acknowledged; close them first"
            )

    def _remove(self, destination: Destination, discard: Callable[[DispatchQueue], None]) -> None:
        route = self.existing(destination)
        dispatch_queues = self.queues_of(destination)
        self._apply_settings(route, [dispatch_queue.queue for dispatch_queue in dispatch_queues], QueueSettings(), None)
        if isinstance(route, TopicRoute):
            for subscription in tuple(route.subscriptions.values()):
                self._topics.end(subscription)
            del self._topics.topics[destination.name]
            self._define(topic_key(destination.name), None)
        else:
            discard(route)
            route.is_plain = False  # force a concurrent send off the fast path, so that it looks up the queue again
            route.deleted = True
            del self._dispatcher.queues[destination.name]
            self._dispatcher.timed_queues.pop(route, None)
            self._define(destination.name, None)
        self.temporary.pop(destination.address, None)

    def create_temporary(self, kind: Literal["queue", "topic"], origin: object) -> Destination:
        """Create a temporary destination from which only the connection `origin` may receive."""
        name = f"{TEMPORARY_PREFIX}{uuid.uuid4().hex}"
        destination: Destination = Topic(name) if kind == "topic" else Queue(name)
        self.temporary[destination.address] = origin
        route = self.route(destination)
        if isinstance(route, DispatchQueue):
            route.stored = False
        return destination

    def temporary_addresses(self, origin: object) -> list[str]:
        """Return the addresses of the temporary destinations that the connection `origin` created."""
        return [address for address, creator in self.temporary.items() if creator == origin]

    def check_receiver(self, destination: Destination, origin: object) -> None:
        """Raise InvalidDestinationError if the destination is temporary and was deleted or belongs to another connection."""
        if destination.name.startswith(TEMPORARY_PREFIX) and self.temporary.get(destination.address, _NO_CREATOR) != origin:
            raise InvalidDestinationError(
                f"{display_name(destination)} was deleted or belongs to another connection; "
                "only the connection that created a temporary destination can receive from it"
            )


_NO_CREATOR = object()
