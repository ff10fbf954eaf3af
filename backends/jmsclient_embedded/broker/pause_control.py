"""Pauses and resumes destinations. A pause recalls prefetched messages, and a resume makes withheld messages visible again.

Runs under the broker's lock. Each change of state emits one event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from jmsclient.destination import Destination, display_name
from jmsclient_embedded.broker.deferred_actions import DeferredActions
from jmsclient_embedded.broker.dispatcher import Dispatcher, take_undelivered
from jmsclient_embedded.broker.settlement import Settler
from jmsclient_embedded.pauses import Flags, PauseKind
from jmsclient_embedded.queues.consumer import BrokerConsumer
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue


class PauseControl:
    """Changes pause flags and applies their effects to queues and consumers."""

    def __init__(self, dispatcher: Dispatcher, settler: Settler, deferred: DeferredActions) -> None:
        self._dispatcher = dispatcher
        self._settler = settler
        self._deferred = deferred

    def change(
        self,
        flags: Flags,
        dispatch_queues: Iterable[DispatchQueue],
        destination: Destination | None,
        pause: PauseKind,
        paused: bool,
    ) -> bool:
        """Set or clear one pause and refresh the affected queues. Returns False if the flag already had that value.

        `destination` is None for a broker-wide pause.
        """
        if not flags.set(pause, paused):
            return False
        address = "the whole broker" if destination is None else destination.address
        action = "paused" if paused else "resumed"
        self._deferred.add_event(
            f"{pause.value}_{action}",
            f"{pause.value} {action} on {display_name(address)}",
            destination=None if destination is None else destination.address,
        )
        for dispatch_queue in dispatch_queues:
            self.refresh(dispatch_queue)
        return True

    def refresh(self, dispatch_queue: DispatchQueue) -> None:
        """Apply a queue's pause flags: recall prefetched messages if consumption was just paused, and dispatch visible messages."""
        if dispatch_queue.refresh():
            for consumer in tuple(dispatch_queue.consumers):
                self._recall(consumer)
        self._dispatcher.on_visible(dispatch_queue)

    def _recall(self, consumer: BrokerConsumer) -> None:
        """Requeue a consumer's undelivered messages, and recall its prefetched messages (transition T13).

        The consumer's sink then releases the messages that the application has not seen.
        """
        held = take_undelivered(consumer)
        if held:
            consumer.demand += len(held)
            self._add_ready_consumer(consumer)
            self._settler.recall(consumer.dispatch_queue, held)
        recall: Callable[[], None] = lambda: self._deferred.recalls.append(consumer)  # noqa: E731
        if consumer.is_pushing:
            consumer.idle_callbacks.append(recall)
        else:
            recall()

    def _add_ready_consumer(self, consumer: BrokerConsumer) -> None:
        if not consumer.has_demand and not consumer.closing:
            consumer.has_demand = True
            consumer.dispatch_queue.ready_consumers.append(consumer)
