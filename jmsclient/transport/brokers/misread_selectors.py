"""Chooses the text to send for a selector that the broker would misread.

A broker recognises a stored subscription by its selector's text, and deletes its messages if that text changes. So a selector is
corrected only if the broker does not store it, or for a trigger's own subscription whose text can be looked up at each start.
Any other subscription is refused before a consumer opens, which leaves it as it is. It keeps its text with a warning instead if it
is adopted, or if it may exist and releases up to 0.18.0 have accepted its selector.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, NamedTuple

from jmsclient.destination import Topic, display_name
from jmsclient.errors import InvalidSelectorError
from jmsclient.events import emit
from jmsclient.selector import misreadings
from jmsclient.selector.misreadings import Misreading
from jmsclient.selector.rewording import reword
from jmsclient.transport.brokers.artemis_filters import artemis_filter
from jmsclient.transport.brokers.artemis_queues import SEPARATOR
from jmsclient.transport.contract import ReceiverSpec

_LAST_BASIC_CHARACTER: Final = "\uffff"
_ALWAYS_REFUSED: Final = Misreading.BARE_NOT | Misreading.CONSTANT_FIRST
"""The misreadings for which even an existing subscription has to be adopted."""


class SelectorDialect(NamedTuple):
    """How a broker reads selectors."""

    misreadings: Misreading = Misreading.NONE
    has_qualified_queues: bool = False
    """Whether `TOPIC::QUEUE` names a subscription, which stores its first consumer's selector."""
    needs_own_headers: bool = False
    """Whether a topic's selector needs Artemis's names for the JMS headers. The JMS names find no value there."""
    tolerates_headers: bool = False
    """Whether an existing subscription may keep those JMS names without being adopted."""


STANDARD: Final = SelectorDialect()
ARTEMIS_CORE: Final = SelectorDialect(misreadings.ACTIVEMQ, has_qualified_queues=True)
ARTEMIS_AMQP: Final = ARTEMIS_CORE._replace(needs_own_headers=True)
ARTEMIS_QPID_JMS: Final = ARTEMIS_AMQP._replace(tolerates_headers=True)
CLASSIC: Final = SelectorDialect(misreadings.ACTIVEMQ)
BROKER_J: Final = SelectorDialect(misreadings.BROKER_J)
OPENMQ: Final = SelectorDialect(misreadings.OPENMQ)
UNRECOGNISED_AMQP: Final = SelectorDialect(misreadings.ACTIVEMQ | misreadings.BROKER_J, has_qualified_queues=True)
"""The dialect for a broker that may be Artemis, Classic or Broker-J."""


class StoredSubscription(NamedTuple):
    """What a client can find out about a subscription."""

    may_exist: bool = True
    is_readable: bool = False
    """Whether a lookup shows the selector of an existing subscription."""
    selector: str | None = None


def may_be_misread(spec: ReceiverSpec) -> bool:
    """Return whether any known broker would misread the receiver's selector."""
    return any(_corrected(spec, dialect) != spec.selector for dialect in (ARTEMIS_AMQP, BROKER_J, OPENMQ))


def _corrected(spec: ReceiverSpec, dialect: SelectorDialect) -> str | None:
    """Return a text that the broker reads as JMS reads the receiver's selector. That is the selector itself if possible."""
    return spec.selector and _with_own_headers(reword(spec.selector, dialect.misreadings), spec, dialect)


class MisreadSelectors:
    """Decides about the misread selectors of one connection."""

    def __init__(self) -> None:
        self._reported: set[tuple[str, str | None, str]] = set()

    def text_for(
        self, spec: ReceiverSpec, dialect: SelectorDialect, look_up: Callable[[], StoredSubscription] = StoredSubscription
    ) -> str | None:
        """Return the selector's text for the broker. Raises InvalidSelectorError.

        `look_up` is called only for a named subscription whose selector is misread.
        """
        corrected = _corrected(spec, dialect)
        names_queue = dialect.has_qualified_queues and _is_qualified_topic(spec)
        if corrected == spec.selector or not (names_queue or spec.kind in ("durable", "shared", "shared_durable")):
            return corrected
        stored = look_up() if not names_queue and _needs_lookup(spec, dialect) else StoredSubscription()
        if stored.selector == corrected or (spec.is_private and stored.is_readable and not stored.may_exist):
            return corrected
        return self._uncorrected_text(spec, dialect, stored, f"Write the selector as {corrected!r}")

    def _uncorrected_text(self, spec: ReceiverSpec, dialect: SelectorDialect, stored: StoredSubscription, remedy: str) -> str:
        """Return the text of a subscription that keeps a misread selector, after a warning. Raises InvalidSelectorError."""
        text = str(spec.selector)
        translated = _with_own_headers(text, spec, dialect)
        if stored.selector == translated:
            text = translated
        if stored.is_readable and stored.may_exist and stored.selector != text:
            return text  # `keep_existing` refuses it, with the subscription's own selector

        if reword(text, dialect.misreadings & _ALWAYS_REFUSED) != text:
            self._refuse(spec, "Artemis and ActiveMQ Classic misread the negation in", remedy)
        elif text != translated:
            is_tolerated = dialect.tolerates_headers and stored.may_exist
            self._refuse(spec, "Artemis does not match the JMS headers in", remedy, is_tolerated=is_tolerated)
        else:
            self._refuse(spec, "the broker misreads a comparison in", remedy, is_tolerated=stored.may_exist)
        return text

    def check_characters(self, spec: ReceiverSpec) -> None:
        """Raise InvalidSelectorError if the selector has a character that OpenWire cannot match, such as an emoji."""
        if spec.selector and (character := max(spec.selector)) > _LAST_BASIC_CHARACTER:
            self._refuse(spec, f"OpenWire cannot match {character!r} in", "Select by another value, or use an amqp:// URL")

    def _refuse(self, spec: ReceiverSpec, problem: str, remedy: str, *, is_tolerated: bool = False) -> None:
        """Raise InvalidSelectorError, or warn once if the subscription is adopted or tolerated. The selector follows `problem`."""
        subject = display_name(spec.destination)
        if spec.name is not None:
            subject = f"subscription {spec.name!r} of {subject}"
        text = f"{subject} would miss messages or get the wrong ones, because {problem} its selector {spec.selector!r}. {remedy}"
        if not (spec.is_adopted or is_tolerated):
            raise InvalidSelectorError(f"{text}.{_backlog_advice(spec)}")
        address = spec.destination.address
        if (key := (address, spec.name, problem)) not in self._reported:
            self._reported.add(key)
            text += ". Use a new subscription name then, because another selector deletes the waiting messages"
            emit("connection", "selector_misread", text, level=logging.WARNING, destination=address, subscription=spec.name)


def _needs_lookup(spec: ReceiverSpec, dialect: SelectorDialect) -> bool:
    """Return whether to look the subscription up. For a non-durable one, that only decides whether its headers are tolerated."""
    selector = str(spec.selector)
    return spec.kind != "shared" or (dialect.tolerates_headers and _with_own_headers(selector, spec, dialect) != selector)


def _with_own_headers(selector: str, spec: ReceiverSpec, dialect: SelectorDialect) -> str:
    return artemis_filter(selector) if dialect.needs_own_headers and isinstance(spec.destination, Topic) else selector


def _is_qualified_topic(spec: ReceiverSpec) -> bool:
    return isinstance(spec.destination, Topic) and SEPARATOR in spec.destination.name


def _backlog_advice(spec: ReceiverSpec) -> str:
    """Return the sentences that say how to keep the messages of an existing subscription, if the receiver may have one."""
    if _is_qualified_topic(spec):
        return " If that queue has this filter, consume its waiting messages without a selector, and then use a new queue."
    if spec.kind not in ("durable", "shared_durable"):
        return ""
    adoption = "adopt='shared'" if spec.kind == "shared_durable" else "adopt='unshared', under the client id that owns it"
    return (
        " If the subscription exists, its messages are untouched. Use a new subscription name, because another selector would "
        f"delete them. To finish them, run a trigger with the old selector, subscription={spec.name!r} and {adoption}."
    )
