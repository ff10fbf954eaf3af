"""Collects work under the broker's lock that must run after its release: deliveries, events and wakeups."""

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
"""An event: its name, text, level, fields, and the messages that it names."""


@dataclass(slots=True)
class DeferredActions:
    """The actions to run once the broker's lock is released."""

    pushes: list[tuple[BrokerConsumer, list[Arrival]]] = field(default_factory=list)
    """Each consumer once: it is marked as being pushed to from here on, and later grants go to its outbox."""
    recalls: list[BrokerConsumer] = field(default_factory=list)
    """Consumers whose sinks are to give back what nobody has seen (IF-20)."""
    closures: list[tuple[BrokerConsumer, Exception]] = field(default_factory=list)
    """Consumers that the broker closes, and why."""
    events: list[DeferredEvent] = field(default_factory=list)
    wake: bool = False
    """Something waits for a time."""
    wake_writer: bool = False
    """Something waits to be written."""
    wakeups: list[Wakeup] = field(default_factory=list)
    """The bells of those who wait for an answer that was given."""

    def add_event(self, name: str, text: str, *, level: int = logging.INFO, **fields: Any) -> None:
        """Have an event told."""
        self.events.append((name, text, level, fields, ()))

    def add_messages_event(
        self, entries: Sequence[QueueEntry], name: str, text: str, *, level: int = logging.INFO, **fields: Any
    ) -> None:
        """Have it told what became of these messages, each by its id: see `emit_messages`."""
        self.events.append((name, text, level, fields, entries))

    def add_wakeup(self, wakeup: Wakeup) -> None:
        """Have it rung: whom that wakes finds the lock free."""
        self.wakeups.append(wakeup)

    def take(self) -> tuple[DeferredActions | None, list[tuple[BrokerConsumer, list[Arrival]]]]:
        """All but the pushes, where there is something, and the pushes: nearly every step leaves at most one. Nothing is left."""
        pushes, self.pushes = self.pushes, []
        if not (self.wake_writer or self.wakeups or self.wake or self.events or self.recalls or self.closures):
            return None, pushes
        taken = DeferredActions([], self.recalls, self.closures, self.events, self.wake, self.wake_writer, self.wakeups)
        self.recalls, self.closures, self.events, self.wake, self.wake_writer, self.wakeups = [], [], [], False, False, []
        return taken, pushes


def emit_events(events: list[DeferredEvent]) -> None:
    """Tell them. Outside the lock, so that a hundred thousand ids are written while others send and receive."""
    for name, text, level, fields, entries in events:
        if entries:
            emit_messages("embedded", name, text, [entry.content.message_id for entry in entries], level=level, **fields)
        else:
            emit("embedded", name, text, level=level, **fields)
