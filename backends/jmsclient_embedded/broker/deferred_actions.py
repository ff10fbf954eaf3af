"""Collects deliveries, events and wakeups under the broker's lock, to be run after the lock is released."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from jmsclient.clock import Wakeup
from jmsclient.events import emit, emit_messages
from jmsclient.transport.contract import Arrival
from jmsclient_embedded.queues.consumer import BrokerConsumer
from jmsclient_embedded.queues.entry import QueueEntry

DeferredEvent = tuple[str, str, int, dict[str, Any], Sequence[QueueEntry]]
"""An event to emit later: its name, text, level and fields, and the messages that it concerns."""


@dataclass(slots=True)
class DeferredActions:
    """The actions to run once the broker's lock is released."""

    pushes: list[tuple[BrokerConsumer, list[Arrival]]] = field(default_factory=list)
    """The batches to deliver. A consumer appears at most once, because its later messages wait in `BrokerConsumer.outbox`."""
    recalls: list[BrokerConsumer] = field(default_factory=list)
    """The consumers whose sinks must release the messages that the application has not seen (IF-20)."""
    closures: list[tuple[BrokerConsumer, Exception]] = field(default_factory=list)
    """The consumers to close, each with the error that caused the close."""
    events: list[DeferredEvent] = field(default_factory=list)
    wake_broker: bool = False
    """Whether to wake the broker's thread, so that it recomputes its next timer."""
    wake_writer: bool = False
    """Whether to wake the store's thread, because there are changes to write."""
    wakeups: list[Wakeup] = field(default_factory=list)
    """The wakeups of threads whose futures have completed."""

    def add_event(self, name: str, text: str, *, level: int = logging.INFO, **fields: Any) -> None:
        """Queue an event to be emitted after the lock is released."""
        self.events.append((name, text, level, fields, ()))

    def add_messages_event(
        self, entries: Sequence[QueueEntry], name: str, text: str, *, level: int = logging.INFO, **fields: Any
    ) -> None:
        """Queue an event that lists the ids of `entries`. See `emit_messages`."""
        self.events.append((name, text, level, fields, entries))

    def add_wakeup(self, wakeup: Wakeup) -> None:
        """Defer a thread's wakeup until the lock is released, so that the woken thread finds the lock free."""
        self.wakeups.append(wakeup)

    def take(self) -> tuple[DeferredActions | None, list[tuple[BrokerConsumer, list[Arrival]]]]:
        """Remove and return all pending work, as a pair: the actions other than deliveries (or None), and the deliveries.

        Deliveries are returned separately, because most broker steps produce no other action.
        """
        pushes, self.pushes = self.pushes, []
        if not (self.wake_writer or self.wakeups or self.wake_broker or self.events or self.recalls or self.closures):
            return None, pushes
        taken = DeferredActions([], self.recalls, self.closures, self.events, self.wake_broker, self.wake_writer, self.wakeups)
        self.recalls, self.closures, self.events, self.wake_broker, self.wake_writer, self.wakeups = [], [], [], False, False, []
        return taken, pushes


def emit_events(events: list[DeferredEvent]) -> None:
    """Emit deferred events. Call this outside the lock, so that logging many message ids does not block other threads."""
    for name, text, level, fields, entries in events:
        if entries:
            emit_messages("embedded", name, text, [entry.content.message_id for entry in entries], level=level, **fields)
        else:
            emit("embedded", name, text, level=level, **fields)
