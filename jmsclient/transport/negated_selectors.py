"""Chooses the text of a selector with NOT for Artemis and ActiveMQ Classic, which misread it without brackets.

A broker recognises a stored subscription by its selector's text, and deletes its messages if that text changes. So only a selector
that the broker does not store gets the brackets.
"""

from __future__ import annotations

import logging

from jmsclient.destination import Topic, display_name
from jmsclient.events import emit
from jmsclient.selector.negation import bracket_negations
from jmsclient.transport.artemis_queues import SEPARATOR
from jmsclient.transport.contract import ReceiverSpec


def has_bare_negation(spec: ReceiverSpec) -> bool:
    """Return whether the receiver's selector has a comparison that follows NOT without brackets."""
    return spec.selector is not None and bracket_negations(spec.selector) != spec.selector


class NegatedSelectors:
    """Corrects the selectors of one connection, and warns once of each that it cannot correct."""

    def __init__(self) -> None:
        self._reported: set[tuple[str, str | None, str]] = set()

    def text_for(self, spec: ReceiverSpec, *, is_artemis: bool) -> str:
        """Return the text to send to the broker, for a receiver that `has_bare_negation`."""
        selector = str(spec.selector)
        names_queue = is_artemis and isinstance(spec.destination, Topic) and SEPARATOR in spec.destination.name
        if not names_queue and spec.kind not in ("durable", "shared", "shared_durable"):
            return bracket_negations(selector)
        if (key := (spec.destination.address, spec.name, selector)) not in self._reported:
            self._reported.add(key)
            _warn(spec, selector, names_queue=names_queue)
        return selector


def _warn(spec: ReceiverSpec, selector: str, *, names_queue: bool) -> None:
    topic = display_name(spec.destination)
    subject = topic if names_queue else f"subscription {spec.name!r} of {topic}"
    text = (
        f"{subject} may miss messages or get the wrong ones, because Artemis and ActiveMQ Classic apply NOT only to the next value "
        f"of its selector {selector!r}. Write the selector as {bracket_negations(selector)!r}, and use a new "
        f"{'queue' if names_queue else 'subscription name'}, because the waiting messages belong to the old text"
    )
    address = spec.destination.address
    emit("connection", "selector_misread", text, level=logging.WARNING, destination=address, subscription=spec.name)
