"""Finds, creates, reconfigures and deletes destinations and quotas, and tracks the owners of temporary destinations.

Runs under the broker's lock. Giving a destination another quota fails the sends that wait for the old one.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable
from typing import Literal

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError
from jmsclient_embedded.broker.admission import Admission
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.broker.pause_control import Pausing
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.broker.topics import Subscription, TopicRoute, Topics
from jmsclient_embedded.pauses import Flags, PauseKind, at_start
from jmsclient_embedded.queues.dispatch_queue import QueueLine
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

TEMPORARY = "jmsclient-temporary-"
"""What names of temporary destinations begin with; nobody else's may."""


class Catalogue:
    """See the module. `startup` are the broker's own three pauses at start, None: as each destination says."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        topics: Topics,
        admission: Admission,
        pausing: Pausing,
        store_writer: StoreWriter,
        deferred: DeferredActions,
        startup: dict[PauseKind, bool | None],
    ) -> None:
        self.quotas: dict[str, Quota] = {}
        self.temporary: dict[str, object] = {}
        """Whose each temporary destination is, by address."""
        self._dispatcher = dispatcher
        self._topics = topics
        self._admission = admission
        self._pausing = pausing
        self._store_writer = store_writer
        self._deferred = deferred
        self._startup = startup
        self._loading = False
        for pause, paused in startup.items():
            dispatcher.server.set(pause, bool(paused))
        dispatcher.made = self._line_made
        topics.topic_made = self._topic_made
        topics.made = self._subscription_made
        topics.ended = self._subscription_ended

    # -- finding ----------------------------------------------------------------------------------------------------

    def route(self, destination: Destination) -> QueueLine | TopicRoute:
        """Where a send to it goes; made on first use. Raises InvalidDestinationError for a temporary one that is gone."""
        if destination.name.startswith(TEMPORARY) and destination.address not in self.temporary:
            raise InvalidDestinationError(f"{destination.address}: this temporary destination was deleted or never existed")
        if isinstance(destination, Topic):
            return self._topics.topic(destination.name)
        return self._dispatcher.line(destination.name)

    def existing(self, destination: Destination) -> QueueLine | TopicRoute:
        """The route of a destination that exists. Raises InvalidDestinationError where it does not."""
        found = (
            self._topics.topics.get(destination.name)
            if isinstance(destination, Topic)
            else self._dispatcher.lines.get(destination.name)
        )
        if found is None:
            raise InvalidDestinationError(f"{destination.address}: there is no such destination; create it, or send to it first")
        return found

    def lines(self, destination: Destination | None) -> list[QueueLine]:
        """The lines of a destination that is there; None: of all."""
        if destination is None:
            return list(self._dispatcher.lines.values())
        found = self.existing(destination)
        return [found] if isinstance(found, QueueLine) else found.lines

    def quotas_of(self, destination: Destination | None) -> list[Quota]:
        """What bounds a topic that is there; None: all topics."""
        wanted = None if destination is None else self.existing(destination)
        return [one.quota for one in self._topics.topics.values() if one.quota is not None and wanted in (None, one)]

    def flags(self, destination: Destination | None) -> Flags:
        """The pauses of a destination that is there; None: of the whole broker."""
        return self._dispatcher.server if destination is None else self.existing(destination).flags

    def destinations(self) -> list[Destination]:
        """All of them, sorted by URI."""
        queues = [line.destination for name, line in self._dispatcher.lines.items() if name not in self._topics.subscriptions]
        topics = [topic.destination for topic in self._topics.topics.values()]
        return sorted((*queues, *topics), key=lambda one: one.address)

    # -- making and changing ----------------------------------------------------------------------------------------

    def define_queue(self, name: str, settings: QueueSettings) -> None:
        """Make a queue with these settings, or give them to the one there is. Raises ConfigurationError."""
        quota = self._quota_for(settings, self._dispatcher.lines.get(name))
        line = self._dispatcher.lines.get(name)
        if line is None:
            line = self._dispatcher.lines[name] = QueueLine(name, settings, above=(self._dispatcher.server,))
            self._start_flags(line.flags, settings)
        self._give_settings(line, [line.queue], settings, quota)
        line.queue.on_crossing = self._crossed
        self._pausing.refresh(line)
        self._define(name, settings)
        self._name_error_destinations()

    def define_topic(self, name: str, settings: QueueSettings) -> None:
        """Make a topic with these settings, or give them to the one there is and its subscriptions."""
        quota = self._quota_for(settings, self._topics.topics.get(name))
        topic = self._topics.topic(name)
        self._give_settings(topic, [line.queue for line in topic.lines], settings, quota)
        topic.settings = settings
        topic.quota = quota
        for line in topic.lines:
            self._pausing.refresh(line)
        self._define(topic_key(name), settings)
        self._name_error_destinations()

    def _name_error_destinations(self) -> None:
        if not self._loading:
            settings = [self._dispatcher.defaults, *(line.settings for line in self._dispatcher.lines.values())]
            settings += [topic.settings for topic in self._topics.topics.values()]
            self._dispatcher.error_destinations = frozenset(one.error_destination for one in settings)

    def define_quota(self, name: str, told: QuotaDefinition) -> None:
        """Make a quota, or change the one there is; whoever waits and fits now is admitted."""
        quota = self.quotas.get(name)
        if quota is None:
            quota = self.quotas[name] = Quota(name, bytes_maximum=-1, messages_maximum=-1, on_room=self._admission.freed)
        quota.bytes_maximum, quota.messages_maximum = told.bytes_maximum, told.messages_maximum
        quota.policy = "preemptive" if told.policy == "preemptive" else "fifo"
        quota.freed()
        self._define(quota_key(name), told)

    def _quota_for(self, settings: QueueSettings, route: QueueLine | TopicRoute | None) -> Quota | None:
        if settings.quota is not None:
            found = self.quotas.get(settings.quota)
            if found is None:
                raise ConfigurationError(f"quota={settings.quota!r}: there is no such quota; create it first with create_quota")
            return found
        if settings.bytes_maximum < 0 and settings.messages_maximum < 0:
            return None
        own = None if route is None else route.quota
        if own is None or own.name is not None:
            own = Quota(None, bytes_maximum=-1, messages_maximum=-1, on_room=self._admission.freed)
        own.bytes_maximum, own.messages_maximum = settings.bytes_maximum, settings.messages_maximum
        return own

    def _give_settings(
        self, route: QueueLine | TopicRoute, queues: Iterable[MessageQueue], settings: QueueSettings, quota: Quota | None
    ) -> None:
        old = route.quota
        for queue in queues:
            queue.settings = settings
            if queue.quota is not quota:
                if queue.quota is not None:
                    queue.quota.members.remove(queue)
                queue.quota = quota
                if quota is not None:
                    quota.members.append(queue)
        if old is not None and old is not quota:
            self._admission.fail_waiters(route, old)
            old.freed()
        if quota is not None:
            quota.freed()

    def _line_made(self, line: QueueLine) -> None:
        """A queue made on first use, or a subscription."""
        line.queue.on_crossing = self._crossed
        if line.destination.scheme == "queue":
            self._start_flags(line.flags, line.settings)
            quota = self._quota_for(line.settings, None)
            if quota is not None:
                self._give_settings(line, [line.queue], line.settings, quota)
        line.refresh()

    def _topic_made(self, topic: TopicRoute) -> None:
        """Set a new topic up as the template says, until it is given settings of its own."""
        self._start_flags(topic.flags, topic.settings)
        topic.quota = self._quota_for(topic.settings, None)

    def _start_flags(self, flags: Flags, settings: QueueSettings) -> None:
        template = self._dispatcher.defaults
        for pause, server in self._startup.items():
            if server is None:
                name = f"{pause.value}_paused_at_startup"
                flags.set(pause, at_start(None, getattr(settings, name), getattr(template, name)))

    def _crossed(self, queue: MessageQueue, what: str, above: bool) -> None:
        where = self._dispatcher.lines[queue.name].destination.address if queue.name in self._dispatcher.lines else queue.name
        name, text = ("threshold_high", "rose to its high") if above else ("threshold_low", "fell to its low")
        count = queue.stats.bytes_current if what == "bytes" else queue.stats.current
        self._deferred.tell(name, f"{what} on {where} {text} threshold", queue=queue.name, what=what, count=count)

    # -- loading ----------------------------------------------------------------------------------------------------

    def load(self, found: Definitions) -> None:
        """What the store defines; before its messages."""
        self._loading = True
        for name, quota in found.quotas.items():
            self.define_quota(name, quota)
        for name, settings in found.queues.items():
            self.define_queue(name, settings)
        for name, settings in found.topics.items():
            self.define_topic(name, settings)
        for line_name, told in found.subscriptions.items():
            self._topics.add(told, line_name, durable=True, origin=told.client_id)
        self._loading = False
        self._name_error_destinations()

    def _define(self, key: str, what: QueueSettings | QuotaDefinition | SubscriptionDefinition | None) -> None:
        if not self._loading:
            self._store_writer.define(key, None if what is None else definition(what))

    def _subscription_made(self, subscription: Subscription) -> None:
        self._define(subscription_key(subscription.line.queue.name), subscription.definition)

    def _subscription_ended(self, subscription: Subscription) -> None:
        self._define(subscription_key(subscription.line.queue.name), None)

    # -- deleting, and temporary ones ---------------------------------------------------------------------------------

    def delete(self, destination: Destination, discard: Callable[[QueueLine], None]) -> None:
        """Remove a destination with all its messages. Raises IllegalStateError while somebody uses it."""
        self._check_unused(destination)
        if any(line.queue.uncommitted for line in self.lines(destination)):
            raise IllegalStateError(f"{destination.address} has messages in open transactions; commit or roll back first")
        self._remove(destination, discard)
        self._name_error_destinations()

    def delete_temporary(self, destination: Destination, discard: Callable[[QueueLine], None], *, at_the_end: bool = False) -> None:
        """Delete a temporary destination. What others have sent to it in transactions that are open is gone when they commit.
        `at_the_end` of its connection nobody else can use it."""
        if destination.address not in self.temporary:
            return
        if not at_the_end:
            self._check_unused(destination)
        self._remove(destination, discard)

    def _check_unused(self, destination: Destination) -> None:
        if any(line.consumers or line.queue.is_held for line in self.lines(destination)):
            raise IllegalStateError(f"{destination.address} has consumers, or messages that are not acknowledged; close them first")

    def _remove(self, destination: Destination, discard: Callable[[QueueLine], None]) -> None:
        found, lines = self.existing(destination), self.lines(destination)
        self._give_settings(found, [line.queue for line in lines], QueueSettings(), None)
        if isinstance(found, TopicRoute):
            for subscription in tuple(found.subscriptions.values()):
                self._topics.end(subscription)
            del self._topics.topics[destination.name]
            self._define(topic_key(destination.name), None)
        else:
            discard(found)
            found.plain = False  # a send that found it just now sees that it is to look again
            found.gone = True
            del self._dispatcher.lines[destination.name]
            self._dispatcher.timed.discard(found)
            self._define(destination.name, None)
        self.temporary.pop(destination.address, None)

    def create_temporary(self, kind: Literal["queue", "topic"], origin: object) -> Destination:
        """A destination that only receivers of `origin` may use."""
        name = f"{TEMPORARY}{uuid.uuid4().hex}"
        destination: Destination = Topic(name) if kind == "topic" else Queue(name)
        self.temporary[destination.address] = origin
        route = self.route(destination)
        if isinstance(route, QueueLine):
            route.stored = False
        return destination

    def temporary_of(self, origin: object) -> list[str]:
        """The addresses of those that a connection made."""
        return [address for address, whose in self.temporary.items() if whose == origin]

    def check_receiver(self, destination: Destination, origin: object) -> None:
        """Raises InvalidDestinationError for another connection's temporary destination, or one that is gone."""
        if destination.name.startswith(TEMPORARY) and self.temporary.get(destination.address, _NOBODY) != origin:
            raise InvalidDestinationError(
                f"{destination.address} was deleted or belongs to another connection; "
                "only the connection that created a temporary destination can receive from it"
            )


_NOBODY = object()
