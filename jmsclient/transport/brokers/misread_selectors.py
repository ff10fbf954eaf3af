"""Rewords or refuses a selector that Artemis or ActiveMQ Classic would misread.

A broker recognises a stored subscription by its selector's text, and deletes its messages if that text changes. So only a selector
that the broker does not store is reworded. Any other is refused before a consumer opens, which leaves the subscription as it is.
An adopted subscription keeps its text with a warning, because another program chose that text, or its backlog is being finished.
"""

from __future__ import annotations

import logging
from typing import Final

from jmsclient.destination import Topic, display_name
from jmsclient.errors import InvalidSelectorError
from jmsclient.events import emit
from jmsclient.selector.negation import reword_negations
from jmsclient.transport.brokers.artemis_queues import SEPARATOR
from jmsclient.transport.contract import ReceiverSpec

_LAST_BASIC_CHARACTER: Final = "\uffff"


def needs_rewording(spec: ReceiverSpec) -> bool:
    """Return whether the receiver's selector has a negation that both brokers misread."""
    return spec.selector is not None and reword_negations(spec.selector) != spec.selector


class MisreadSelectors:
    """Decides about the misread selectors of one connection."""

    def __init__(self) -> None:
        self._reported: set[tuple[str, str | None, str]] = set()

    def text_for(self, spec: ReceiverSpec, *, is_artemis: bool) -> str:
        """Return the text to send to the broker for a receiver that `needs_rewording`. Raises InvalidSelectorError."""
        reworded = reword_negations(str(spec.selector))
        names_queue = is_artemis and isinstance(spec.destination, Topic) and SEPARATOR in spec.destination.name
        if not names_queue and spec.kind not in ("durable", "shared", "shared_durable"):
            return reworded
        self.refuse(spec, "Artemis and ActiveMQ Classic misread the negation in", f"Write the selector as {reworded!r}")
        return str(spec.selector)

    def check_characters(self, spec: ReceiverSpec) -> None:
        """Raise InvalidSelectorError if the selector has a character that OpenWire cannot match, such as an emoji."""
        if spec.selector and (character := max(spec.selector)) > _LAST_BASIC_CHARACTER:
            self.refuse(spec, f"OpenWire cannot match {character!r} in", "Select by another value, or use an amqp:// URL")

    def refuse(self, spec: ReceiverSpec, problem: str, remedy: str) -> None:
        """Raise InvalidSelectorError, or warn once if the subscription is adopted. `problem` is followed by the selector."""
        subject = display_name(spec.destination)
        if spec.name is not None:
            subject = f"subscription {spec.name!r} of {subject}"
        text = f"{subject} would miss messages or get the wrong ones, because {problem} its selector {spec.selector!r}. {remedy}"
        if not spec.is_adopted:
            raise InvalidSelectorError(f"{text}.{_backlog_advice(spec)}")
        address = spec.destination.address
        if (key := (address, spec.name, problem)) not in self._reported:
            self._reported.add(key)
            text += ". Use a new subscription name then, because another selector deletes the waiting messages"
            emit("connection", "selector_misread", text, level=logging.WARNING, destination=address, subscription=spec.name)


def _backlog_advice(spec: ReceiverSpec) -> str:
    """Return the sentences that say how to keep the messages of an existing subscription, if the receiver may have one."""
    if isinstance(spec.destination, Topic) and SEPARATOR in spec.destination.name:
        return " If that queue has this filter, consume its waiting messages without a selector, and then use a new queue."
    if spec.kind not in ("durable", "shared_durable"):
        return ""
    adoption = "adopt='shared'" if spec.kind == "shared_durable" else "adopt='unshared', under the client id that owns it"
    return (
        " If the subscription exists, its messages are untouched. Use a new subscription name, because another selector would "
        f"delete them. To finish them, run a trigger with the old selector, subscription={spec.name!r} and {adoption}."
    )
