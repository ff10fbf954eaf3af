"""Recognises the broker behind Qpid JMS, and checks a send to Artemis's `ADDRESS::QUEUE`."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

import jpype

from jmsclient.destination import Destination
from jmsclient.transport.brokers import misread_selectors
from jmsclient.transport.brokers.artemis_queues import (
    SEPARATOR,
    TEMPORARY_NAME,
    LinkRole,
    SubscriptionAsQueueError,
    check_by_probing,
    is_known_subscription,
    is_other_kind,
)
from jmsclient_jvm.profiles.base import ActiveMqBroker

_ARTEMIS_CODE: Final = re.compile(r"AMQ\d{6}")
_CLASSIC_TEMPORARY_PREFIX: Final = "temp-queue://"
_BROKER_J_TEMPORARY_PREFIX: Final = "TempQueue"
_NO_MESSAGES: Final = "1 = 0"


def is_artemis(session: Any) -> bool | None:
    """Recognise the broker by a temporary queue, or return None. On another broker, the probes could create destinations."""
    try:
        name = _temporary_name(session)
    except jpype.JException as exception:
        return True if _ARTEMIS_CODE.search(_reason(exception)) else None
    return TEMPORARY_NAME.fullmatch(name) is not None


def find_activemq_broker(session: Any) -> ActiveMqBroker | None:
    """Recognise Artemis or Classic by a temporary queue. A broker that refuses one counts as Artemis, because it may be either."""
    try:
        name = _temporary_name(session)
    except jpype.JException:
        return "artemis"
    if name.startswith(_CLASSIC_TEMPORARY_PREFIX):
        return "classic"
    return "artemis" if TEMPORARY_NAME.fullmatch(name) else None


def find_dialect(session: Any) -> misread_selectors.SelectorDialect:
    """Recognise by a temporary queue how the broker reads selectors."""
    try:
        name = _temporary_name(session)
    except jpype.JException as exception:
        has_artemis_code = _ARTEMIS_CODE.search(_reason(exception)) is not None
        return misread_selectors.ARTEMIS_QPID_JMS if has_artemis_code else misread_selectors.UNRECOGNISED_AMQP
    if name.startswith(_CLASSIC_TEMPORARY_PREFIX):
        return misread_selectors.CLASSIC
    if name.startswith(_BROKER_J_TEMPORARY_PREFIX):
        return misread_selectors.BROKER_J
    return misread_selectors.ARTEMIS_QPID_JMS if TEMPORARY_NAME.fullmatch(name) else misread_selectors.STANDARD


def _temporary_name(session: Any) -> str:
    queue = session.createTemporaryQueue()
    name = str(queue.getQueueName())
    queue.delete()
    return name


def check_through_qpid(session: Any, destination: Destination, *, check_addresses: bool) -> None:
    """Raise NotAQueueError unless the destination is known to be a queue, because Qpid JMS always states a sender's kind."""

    def probe(role: LinkRole, name: str) -> str:
        return _subscriber_refusal(session, destination) if role == "subscribe" else _refusal(session, role, name)

    if not check_by_probing(destination, probe, find_queue=lambda _: None, check_addresses=check_addresses):
        raise SubscriptionAsQueueError.of(destination)


def _subscriber_refusal(session: Any, destination: Destination) -> str:
    """Return why `ADDRESS::QUEUE` admits no topic's consumer. Raise SubscriptionAsQueueError if its bare name shows a subscription.

    This client cannot browse a topic, and the close of a consumer starts a queue's auto-delete. So that consumer comes last.
    """
    address, _, name = destination.name.partition(SEPARATOR)
    if is_other_kind(refusal := _refusal(session, "subscribe", address)):
        return refusal
    if is_known_subscription(partial(_refusal, session), name):
        raise SubscriptionAsQueueError.of(destination)
    return _refusal(session, "subscribe", destination.name)


def _refusal(session: Any, role: LinkRole, name: str) -> str:
    try:
        if role == "send":
            session.createProducer(session.createQueue(name)).close()
        elif role == "subscribe":
            session.createConsumer(session.createTopic(name), None if SEPARATOR in name else _NO_MESSAGES).close()
        else:
            browser = session.createBrowser(session.createQueue(name))
            try:
                browser.getEnumeration()  # attaches the link
            finally:
                browser.close()
    except jpype.JException as exception:
        return _reason(exception)
    return ""


def _reason(exception: Exception) -> str:
    """Return the text of a refusal. Raise a timeout again, because it would leave the send unchecked."""
    if "TimedOut" in type(exception).__name__:
        raise exception
    return str(exception)
