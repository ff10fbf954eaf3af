"""A queue together with its pause flags and its consumers, which are served in turn. Each topic subscription has one too."""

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
    """A queue and its receivers; `wanting` are those with demand, the next to be served first. Under the broker's lock.

    `above` are the flags that count beside its own: the broker's, and the topic's of a subscription. `stored`: its persistent
    messages go to the store, where there is one."""

    __slots__ = (
        "consumers",
        "consumers_high",
        "consumers_total",
        "consumption_paused",
        "defers_accepts",
        "deleted",
        "destination",
        "flags",
        "is_plain",
        "parent_flags",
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
        parent_flags: tuple[Flags, ...] = (),
        stored: bool = True,
    ) -> None:
        self.queue = MessageQueue(name, settings)
        self.destination = destination or Queue(name)
        self.parent_flags = parent_flags
        self.flags = Flags()
        self.stored = stored
        self.consumers: set[BrokerConsumer] = set()
        self.ready_consumers: deque[BrokerConsumer] = deque()
        self.consumers_high = 0
        self.consumers_total = 0
        self.consumption_paused = False
        self.deleted = False
        """The line's destination or subscription is no more: what was sent to it in a transaction, or is being stored, is
        dropped."""
        self.is_plain = True
        """A send to the line needs no look at pauses, quotas or overrides."""
        self.defers_accepts = True
        """Nobody waits for what an accept sets free: no quota, no unit of order. It may be carried out with the next step."""
        self.refresh()

    # -- what a sender asks -----------------------------------------------------------------------------------------

    @property
    def settings(self) -> QueueSettings:
        """The settings of the queue."""
        return self.queue.settings

    @property
    def quota(self) -> Quota | None:
        """The quota that bounds the queue; None: nothing does."""
        return self.queue.quota

    @property
    def production_paused(self) -> bool:
        """Whether sends are refused: production or insertion is paused, here or above."""
        return any(flags.production or flags.insertion for flags in (self.flags, *self.parent_flags))

    @property
    def insertion_paused(self) -> bool:
        """Whether messages that are sent or come back stay invisible: insertion is paused, here or above."""
        return self.queue.insertion_paused

    def queues_for(self, content: Content, origin: object) -> Sequence[DispatchQueue]:
        """The lines that a message for this destination goes to: for a queue this one; for a topic both arguments decide."""
        return (self,)

    def refresh(self) -> bool:
        """Work out anew what follows from the line's pauses, settings and quota, one of which has changed. True where consumption
        became paused by that."""
        flags = (self.flags, *self.parent_flags)
        insertion = any(pauses.insertion for pauses in flags)
        if insertion is not self.queue.insertion_paused:
            self.queue.pause_insertion(insertion)
        was_paused, self.consumption_paused = self.consumption_paused, any(pauses.consumption for pauses in flags)
        self.is_plain = not (self.production_paused or self.queue.quota is not None or self.settings.overrides)
        # Units may outlive the setting that made them.
        self.defers_accepts = self.queue.quota is None and self.settings.unit_of_order is None and not self.queue.units
        return self.consumption_paused and not was_paused

    # -- its receivers ----------------------------------------------------------------------------------------------

    def attach(self, consumer: BrokerConsumer) -> None:
        """A receiver has opened on the line."""
        self.consumers.add(consumer)
        if consumer.owner.selection is not None:
            self.queue.begin_selection(consumer.owner.selection)
        self.consumers_total += 1
        self.consumers_high = max(self.consumers_high, len(self.consumers))

    def detach(self, consumer: BrokerConsumer) -> None:
        """A receiver has closed, and gets no message any more (IF-5)."""
        self.consumers.discard(consumer)
        if consumer.owner.selection is not None:
            self.queue.end_selection(consumer.owner.selection)
        self.withdraw(consumer)

    def withdraw(self, consumer: BrokerConsumer) -> None:
        """A receiver wants nothing any more: forget its demand and its turn."""
        consumer.demand = 0
        if consumer.has_demand:
            consumer.has_demand = False
            self.ready_consumers.remove(consumer)
