"""Stores in a parked copy how its worker received it, and tells each worker whether the decided message is its own.

Several workers can share a trigger's name and history, although they have other selectors or brokers. The envelope header's
optional key `origin` holds the selector's text and the broker's addresses. Join sets, dead letters that were put back, and the
copies of releases up to 0.18.0 lack it.

Rules: TR-34.
"""

from __future__ import annotations

from contextlib import suppress

from jmsclient.errors import HistoryUnavailableError, MessageFormatError
from jmsclient.history.results import ParkedMessage
from jmsclient.history.trigger_records import may_be_same_broker, read_facts
from jmsclient.message import Content
from jmsclient.message.envelope import read_origin, replace_origin
from jmsclient.selector import compile_selector
from jmsclient.transport.brokers.artemis_queues import jms_selector
from jmsclient.trigger.declaration.joins import SET_SOURCE
from jmsclient.trigger.state.context import TriggerContext


def with_origin(envelope: bytes, context: TriggerContext) -> bytes:
    """Return the copy of a received message with the trigger's selector and broker, if it has either."""
    selector, broker = context.declaration.selector, _broker_of(context)
    return replace_origin(envelope, {"selector": selector, "broker": sorted(broker)}) if selector or broker else envelope


class SelectorCheck:
    """Tells which decided messages a trigger with this selector does not run."""

    def __init__(self, text: str | None) -> None:
        self.text = text
        # The second one reads Artemis's own names for the headers.
        self._selectors = [selector for selector in (compile_selector(text), jms_selector(text)) if selector is not None]

    def excludes(self, parked: ParkedMessage, content: Content) -> bool:
        """Return whether a message is to run, but another selector has received it, and this one does not match it."""
        is_to_run = parked.decision == "new" and parked.source != SET_SOURCE
        return is_to_run and _origin_of(parked)[0] != self.text and not self._matches(parked, content)

    def _matches(self, parked: ParkedMessage, content: Content) -> bool:
        with suppress(MessageFormatError):  # the pipeline reports the unreadable properties
            return not self._selectors or any(selects(content, parked.delivery_count) for selects in self._selectors)
        return True


class OriginCheck:
    """Finds the decided messages that one lane leaves to other workers. Not thread-safe."""

    def __init__(self, context: TriggerContext) -> None:
        self._declaration = context.declaration
        self._broker = _broker_of(context)
        self._selector = SelectorCheck(context.declaration.selector)
        self._served_addresses: frozenset[str] | None = None

    def forget_workers(self) -> None:
        """Have the next check read again which workers are running."""
        self._served_addresses = None

    def other_worker_for(self, parked: ParkedMessage, content: Content) -> str | None:
        """Describe the worker to which this lane leaves a message, or return None if the message is its own."""
        if parked.source == SET_SOURCE:
            return None
        selector, broker = _origin_of(parked)
        if not may_be_same_broker(broker, self._broker) and self._has_worker_on(broker):
            return f"the worker on {', '.join(broker)}"
        if self._selector.excludes(parked, content):
            return "a worker whose selector matches it" + (f", or is {selector!r}" if selector else "")
        return None

    def _has_worker_on(self, broker: list[str]) -> bool:
        """Return whether a worker on that broker runs this trigger, or may do so because the history is unavailable."""
        if self._served_addresses is None:
            history = self._declaration.history
            try:
                runs = read_facts(history.notices)[self._declaration.name].runs if history and history.notices else []
            except HistoryUnavailableError:
                return True
            self._served_addresses = frozenset(address for run in runs if run.is_alive for address in run.broker)
        return not self._served_addresses.isdisjoint(broker)


def _broker_of(context: TriggerContext) -> frozenset[str]:
    return frozenset() if context.record is None else context.record.broker


def _origin_of(parked: ParkedMessage) -> tuple[str | None, list[str]]:
    """Return the selector that received a readable copy, and its broker's addresses."""
    match read_origin(parked.envelope):
        case {"selector": str() | None as selector, "broker": [*addresses]}:
            return selector, [str(address) for address in addresses]
    return None, []
