"""Manages topics and subscriptions. Each subscription is a queue that gets a copy of the messages it selects.

Runs under the broker's lock. Durable and shared subscriptions are identified by client id and name; others end with their
consumer (Jakarta Messaging 3.1 sections 4.2 and 8.3).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from jmsclient.destination import Topic, display_name, is_valid_name
from jmsclient.errors import IllegalStateError, InvalidDestinationError
from jmsclient.message import Content
from jmsclient.selector import Selector, compile_selector
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.subscriptions import definition_changed, describe_definition
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.pauses import Flags
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.quota import Quota
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.store.definitions import SEPARATOR, SubscriptionDefinition

DURABLE_KINDS = ("durable", "shared_durable")
SHARED_KINDS = ("shared", "shared_durable")


@dataclass(eq=False, slots=True)
class Subscription:
    """A subscription to a topic. `origin` is the connection whose messages a no-local subscription ignores, or None."""

    dispatch_queue: DispatchQueue
    topic: TopicRoute
    definition: SubscriptionDefinition
    durable: bool
    selector: Selector | None
    origin: object
    ending: bool = False
    """Whether the subscription is being deleted. It is removed once no session holds any of its messages."""

    def matches(self, content: Content, origin: object) -> bool:
        """Return whether the subscription gets a copy of the message."""
        if self.origin is not None and self.origin == origin:
            return False
        return self.selector is None or self.selector(content, 1)


@dataclass(eq=False, slots=True)
class TopicRoute:
    """A topic with its settings, pauses, quota and subscriptions."""

    destination: Topic
    settings: QueueSettings
    inherited_pauses: tuple[Flags, ...]
    flags: Flags = field(default_factory=Flags)
    quota: Quota | None = None
    subscriptions: dict[str, Subscription] = field(default_factory=dict)

    @property
    def production_paused(self) -> bool:
        """Whether sends are refused, because production or insertion is paused on the topic or the broker."""
        return any(flags.production or flags.insertion for flags in (self.flags, *self.inherited_pauses))

    @property
    def insertion_paused(self) -> bool:
        """Whether sent messages stay invisible, because insertion is paused on the topic or the broker."""
        return any(flags.insertion for flags in (self.flags, *self.inherited_pauses))

    def queues_for(self, content: Content, origin: object) -> Sequence[DispatchQueue]:
        """Return the queues of the subscriptions that match the message."""
        return [
            subscription.dispatch_queue for subscription in self.subscriptions.values() if subscription.matches(content, origin)
        ]

    @property
    def queues(self) -> list[DispatchQueue]:
        """The queues of all subscriptions to the topic."""
        return [subscription.dispatch_queue for subscription in self.subscriptions.values()]


class Topics:
    """The topics of a broker and their subscriptions.

    `on_durable_created` and `on_durable_deleted` are called for durable subscriptions only.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.topics: dict[str, TopicRoute] = {}
        self.subscriptions: dict[str, Subscription] = {}
        """All subscriptions by queue name, including those that are being deleted."""
        self.on_topic_created: Callable[[TopicRoute], None] = _ignore_topic
        """The callback that is called when a topic is created."""
        self.on_durable_created: Callable[[Subscription], None] = _ignore
        self.on_durable_deleted: Callable[[Subscription], None] = _ignore
        self.discard: Callable[[DispatchQueue], None] = _ignore_queue
        """The callback that discards all messages of a queue that no consumer holds."""
        self._dispatcher = dispatcher

    def topic(self, name: str) -> TopicRoute:
        """Return the topic with this name, creating it on first use."""
        topic = self.topics.get(name)
        if topic is None:
            settings = self._dispatcher.defaults
            topic = self.topics[name] = TopicRoute(Topic(name), settings, (self._dispatcher.broker_pauses,))
            self.on_topic_created(topic)
        return topic

    # -- subscribing --------------------------------------------------------------------------------------------------

    def subscribe(self, spec: ReceiverSpec, client_id: str | None, origin: object) -> DispatchQueue:
        """Return the queue of the subscription that `spec` describes, creating the subscription if necessary.

        Raises IllegalStateError if the subscription is in use in a way that excludes this consumer.
        """
        name = self._internal_name(spec, client_id)
        requested = SubscriptionDefinition(
            topic=spec.destination.name,
            name=spec.name or name,
            client_id=client_id,
            selector=spec.selector,
            no_local=spec.no_local,
            shared=spec.kind in SHARED_KINDS,
        )
        durable = spec.kind in DURABLE_KINDS
        subscription = self._find(client_id, spec.name, durable=durable) if spec.name else None
        if spec.keep_existing and subscription is not None:
            existing = subscription.definition
            if replace(existing, shared=requested.shared) != requested:
                definition = describe_definition(Topic(existing.topic).address, existing.selector, no_local=existing.no_local)
                raise definition_changed(spec, definition)
        if subscription is not None and not self._may_join(subscription, requested):
            self.end(subscription)
            subscription = None
        if subscription is None:
            subscription = self.add(requested, self._new_queue_name(requested, name), durable=durable, origin=client_id or origin)
            if durable:
                self.on_durable_created(subscription)
        return subscription.dispatch_queue

    def _internal_name(self, spec: ReceiverSpec, client_id: str | None) -> str:
        """Return the subscription's part of its queue's name. Raises InvalidDestinationError for a missing or invalid name."""
        if spec.kind == "topic":
            return f"{next(self._dispatcher.id_counter)}"
        if not spec.name or not spec.name.strip():
            raise InvalidDestinationError(f"{display_name(spec.destination)}: a {spec.kind} subscription needs a name")
        for text in (spec.name, client_id or ""):
            if not is_valid_name(text):
                raise InvalidDestinationError(f"{text!r}: control characters and surrogates are not allowed in names")
        return f"{spec.kind}{SEPARATOR}{client_id or ''}{SEPARATOR}{spec.name}"

    def _new_queue_name(self, requested: SubscriptionDefinition, name: str) -> str:
        """Return an unused queue name for a subscription. A deleted subscription keeps its name while its messages are held."""
        queue_name = f"{requested.topic}{SEPARATOR}{name}"
        return (
            f"{queue_name}{SEPARATOR}{next(self._dispatcher.id_counter)}" if queue_name in self._dispatcher.queues else queue_name
        )

    def _find(self, client_id: str | None, name: str, *, durable: bool) -> Subscription | None:
        for subscription in self.subscriptions.values():
            definition = subscription.definition
            if (definition.client_id, definition.name, subscription.durable) == (
                client_id,
                name,
                durable,
            ) and not subscription.ending:
                return subscription
        return None

    def _may_join(self, subscription: Subscription, requested: SubscriptionDefinition) -> bool:
        """Return True if a new consumer can use the subscription as it is, or False if the subscription must be recreated.

        Raises IllegalStateError if the subscription may be neither used nor recreated (Jakarta Messaging 3.1 section 8.3.3).
        """
        name = f"subscription {requested.name!r} of topic {subscription.definition.topic!r}"
        active = bool(subscription.dispatch_queue.consumers)
        if subscription.definition.shared is not requested.shared:
            kind = "shared" if subscription.definition.shared else "unshared"
            raise IllegalStateError(f"{name} is {kind}; unsubscribe it first, or use another name")
        if active and not requested.shared:
            raise IllegalStateError(f"{name} has a consumer already; close it first, or use a shared subscription")
        if subscription.definition == requested:
            return True
        if active:
            raise IllegalStateError(f"{name} is in use with another topic or selector; close its consumers first")
        if subscription.dispatch_queue.queue.is_held:
            raise IllegalStateError(f"{name} has messages that are not acknowledged; close their session first")
        return False

    def add(self, definition: SubscriptionDefinition, queue_name: str, *, durable: bool, origin: object = None) -> Subscription:
        """Create a subscription and its queue."""
        topic = self.topic(definition.topic)
        dispatch_queue = DispatchQueue(
            queue_name,
            topic.settings,
            destination=topic.destination,
            inherited_pauses=(*topic.inherited_pauses, topic.flags),
            stored=durable,
        )
        subscription = Subscription(
            dispatch_queue,
            topic,
            definition,
            durable,
            # No length limit applies, because a stored subscription may have been created before the limit was introduced.
            compile_selector(definition.selector, max_length=None),
            (definition.client_id or origin) if definition.no_local else None,
        )
        self._dispatcher.queues[queue_name] = dispatch_queue
        self._dispatcher.on_queue_created(dispatch_queue)
        dispatch_queue.queue.quota = topic.quota
        if topic.quota is not None:
            topic.quota.members.append(dispatch_queue.queue)
        dispatch_queue.refresh()
        topic.subscriptions[queue_name] = self.subscriptions[queue_name] = subscription
        return subscription

    # -- unsubscribing ---------------------------------------------------------------------------------------------------

    def unsubscribe(self, client_id: str | None, name: str) -> None:
        """Delete a durable subscription. Raises IllegalStateError if it is in use, or InvalidDestinationError if it is unknown."""
        subscription = self._find(client_id, name, durable=True)
        if subscription is None:
            owner = "" if client_id is None else f" of client identifier {client_id!r}"
            raise InvalidDestinationError(f"there is no durable subscription {name!r}{owner}")
        if subscription.dispatch_queue.consumers:
            raise IllegalStateError(f"durable subscription {name!r} has a consumer; close that first")
        if subscription.dispatch_queue.queue.is_held:
            raise IllegalStateError(
                f"durable subscription {name!r} has messages that are not acknowledged; close their session first"
            )
        self.end(subscription)

    def end_if_unused(self, dispatch_queue: DispatchQueue) -> None:
        """Delete the queue's subscription if it has no consumers and is non-durable or already being deleted."""
        subscription = self.subscriptions.get(dispatch_queue.queue.name)
        if subscription is None or dispatch_queue.consumers or (subscription.durable and not subscription.ending):
            return
        self.end(subscription)

    def end(self, subscription: Subscription) -> None:
        """Stop copying messages to a subscription and discard its backlog. Remove it if no session holds any of its messages."""
        dispatch_queue = subscription.dispatch_queue
        name = dispatch_queue.queue.name
        was_active = not subscription.ending
        subscription.ending = True
        subscription.topic.subscriptions.pop(name, None)
        self.discard(dispatch_queue)
        if was_active and subscription.durable:
            self.on_durable_deleted(subscription)
        if not dispatch_queue.queue.is_held:
            dispatch_queue.deleted = True
            self.subscriptions.pop(name, None)
            self._dispatcher.queues.pop(name, None)
            self._dispatcher.timed_queues.pop(dispatch_queue, None)
            if dispatch_queue.queue.quota is not None and dispatch_queue.queue in dispatch_queue.queue.quota.members:
                dispatch_queue.queue.quota.members.remove(dispatch_queue.queue)


def _ignore(subscription: Subscription) -> None:
    pass


def _ignore_topic(topic: TopicRoute) -> None:
    pass


def _ignore_queue(dispatch_queue: DispatchQueue) -> None:
    pass
