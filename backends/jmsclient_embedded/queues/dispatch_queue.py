"""A queue together with its pause flags and its consumers, which are served round-robin. Subscriptions use this class too."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsclient.destination import Destination, Queue
from jmsclient.message import Content
from jmsclient_embedded.pauses import Flags
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.queues.quota import Quota
from jmsclient_embedded.settings import QueueSettings

if TYPE_CHECKING:
    from jmsclient_embedded.queues.consumer import BrokerConsumer


class DispatchQueue:
    """A message queue and its consumers. Guarded by the broker's lock.

    Attributes:
        ready_consumers: The consumers that have demand, in the order in which they will be served.
        inherited_pauses: The pause flags that also apply: the broker's and, for a subscription, the topic's.
        stored: Whether persistent messages are written to the store, if the broker has one.
    """

    __slots__ = (
        "consumers",
        "consumers_high",
        "consumers_total",
        "consumption_paused",
        "defers_accepts",
        "deleted",
        "destination",
        "flags",
        "inherited_pauses",
        "is_plain",
        "queue",
        "ready_consumers",
        "stored",
    )

    def __init__(
        self,
        name: str,
        settings: QueueSettings,
        *,
        destination: Destination | None = None,
        inherited_pauses: tuple[Flags, ...] = (),
        stored: bool = True,
    ) -> None:
        self.queue = MessageQueue(name, settings)
        self.destination = destination or Queue(name)
        self.inherited_pauses = inherited_pauses
        self.flags = Flags()
        self.stored = stored
        self.consumers: set[BrokerConsumer] = set()
        self.ready_consumers: deque[BrokerConsumer] = deque()
        self.consumers_high = 0
        self.consumers_total = 0
        self.consumption_paused = False
        self.deleted = False
        """Whether the queue or subscription was deleted. Messages that are still uncommitted or being stored are then dropped."""
        self.is_plain = True
        """Whether sends may take the fast path, because no pause, quota or override applies."""
        self.defers_accepts = True
        """Whether accepts may wait for the broker's next step, because no quota or unit of order depends on them."""
        self.refresh()

    # -- Route interface -------------------------------------------------------------------------------------------------

    @property
    def settings(self) -> QueueSettings:
        """The settings of the queue."""
        return self.queue.settings

    @property
    def quota(self) -> Quota | None:
        """The quota that limits the queue, or None."""
        return self.queue.quota

    @property
    def production_paused(self) -> bool:
        """Whether sends are refused, because production or insertion is paused on the queue, its topic or the broker."""
        return any(flags.production or flags.insertion for flags in (self.flags, *self.inherited_pauses))

    @property
    def insertion_paused(self) -> bool:
        """Whether sent and requeued messages stay invisible, because insertion is paused on the queue, its topic or the broker."""
        return self.queue.insertion_paused

    def queues_for(self, content: Content, origin: object) -> Sequence[DispatchQueue]:
        """Return this queue as the only target of a message. The arguments matter only for topics."""
        return (self,)

    def refresh(self) -> bool:
        """Recompute the cached flags after a change of pauses, settings or quota.

        Returns True if consumption just became paused.
        """
        flags = (self.flags, *self.inherited_pauses)
        insertion = any(pauses.insertion for pauses in flags)
        if insertion is not self.queue.insertion_paused:
            self.queue.pause_insertion(insertion)
        was_paused, self.consumption_paused = self.consumption_paused, any(pauses.consumption for pauses in flags)
        self.is_plain = not (self.production_paused or self.queue.quota is not None or self.settings.overrides)
        # Existing units of order remain after the `unit_of_order` setting is removed.
        self.defers_accepts = self.queue.quota is None and self.settings.unit_of_order is None and not self.queue.units
        return self.consumption_paused and not was_paused

    # -- consumers -------------------------------------------------------------------------------------------------------

    def attach(self, consumer: BrokerConsumer) -> None:
        """Add a consumer to the queue."""
        self.consumers.add(consumer)
        if consumer.owner.selection is not None:
            self.queue.begin_selection(consumer.owner.selection)
        self.consumers_total += 1
        self.consumers_high = max(self.consumers_high, len(self.consumers))

    def detach(self, consumer: BrokerConsumer) -> None:
        """Remove a consumer, so that it gets no more messages (IF-5)."""
        self.consumers.discard(consumer)
        if consumer.owner.selection is not None:
            self.queue.end_selection(consumer.owner.selection)
        self.withdraw(consumer)

    def withdraw(self, consumer: BrokerConsumer) -> None:
        """Clear a consumer's demand and remove it from the round-robin order."""
        consumer.demand = 0
        if consumer.has_demand:
            consumer.has_demand = False
            self.ready_consumers.remove(consumer)
