"""Decides which of a service's triggers a message on the broker belongs to (OP-9).

Equal keys prove nothing, because other services and triggers use the same ones. Only the message's place or its record of a
failure does.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from jmsclient.errors import JmsClientError
from jmsclient.history.trigger_records import TriggerFacts
from jmsclient.message import Message
from jmsclient.operations.dead_letter_owner import UNNAMED, is_from_subscriber
from jmsclient.operations.dead_letters import displayed_origin, record_of
from jmsclient.selector.compiled import compile_selector


class TriggerSource(NamedTuple):
    """What a trigger consumes. `addresses` is empty if that is unknown."""

    addresses: frozenset[str] = frozenset()
    selector: str | None = None

    def selects(self, message: Message | None) -> bool:
        """Return False only if the trigger's selector is known to leave the message to another consumer."""
        with suppress(JmsClientError):  # the selector is in a provider's own dialect, or the properties are unreadable
            if message is not None and (selector := compile_selector(self.selector)) is not None:
                return selector(message.content)
        return True


class TracedService:
    """The service whose message is traced. `names` are those that its dead letters record."""

    def __init__(self, names: Iterable[str] = (), triggers: Iterable[str] = (), *, has_history: bool = False) -> None:
        self.names = set(names) - {UNNAMED}
        self.has_history = has_history
        self.sources: dict[str, TriggerSource] = {}
        self.add_triggers(triggers)

    def add_triggers(self, triggers: Iterable[str]) -> None:
        """Add triggers of which only the names are known. A trigger without `name=` is named after its destination."""
        for name in triggers:
            self.sources.setdefault(name, TriggerSource(frozenset([name] if name.startswith(("queue:", "topic:")) else [])))

    def add_records(self, records: Mapping[str, TriggerFacts]) -> None:
        """Add the triggers that a history has recorded, with what they consume."""
        self.add_triggers(records)
        for name, facts in records.items():
            # A retired name and a trigger that rereads a stream record no sources.
            with suppress(ValueError, TypeError, RecursionError):
                addresses, selector, _ = json.loads(facts.sources or "")
                self.sources[name] = TriggerSource(self.sources[name].addresses | frozenset(addresses), selector)

    def consumers_of(self, address: str | None, message: Message | None = None) -> set[str]:
        """Return the triggers that would receive the message from this address."""
        return {name for name, source in self.sources.items() if address in source.addresses and source.selects(message)}

    def failed_in(self, message: Message) -> set[str]:
        """Return the triggers whose dead letter this is. The result is empty for any other message, and in doubt."""
        record = record_of(message)
        if record.service in self.names and record.trigger:
            return {record.trigger}
        is_ambiguous = is_from_subscriber(message) and (record.service is None or bool(self.names))
        if is_ambiguous or self.is_foreign(message):
            return set()
        consumers = self.consumers_of(displayed_origin(message), message)
        if record.trigger is None:  # the broker has moved it
            return consumers
        source = self.sources.get(record.trigger)
        return {record.trigger} if record.trigger in consumers or (source is not None and not source.addresses) else set()

    def is_foreign(self, message: Message) -> bool:
        """Return whether the message is a dead letter that names another service."""
        return record_of(message).service not in (None, UNNAMED, *self.names)
