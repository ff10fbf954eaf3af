"""Checks a send to Artemis's `ADDRESS::QUEUE` through Qpid JMS."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

import jpype

from jmsclient.destination import Destination
from jmsclient.transport.artemis_queues import TEMPORARY_NAME, LinkRole, SubscriptionAsQueueError, check_by_probing

_ARTEMIS_CODE: Final = re.compile(r"AMQ\d{6}")


def is_artemis(session: Any) -> bool | None:
    """Recognise the broker by a temporary queue, or return None. On another broker, the probes could create destinations."""
    try:
        queue = session.createTemporaryQueue()
        name = str(queue.getQueueName())
        queue.delete()
    except jpype.JException as exception:
        return True if _ARTEMIS_CODE.search(_reason(exception)) else None
    return TEMPORARY_NAME.fullmatch(name) is not None


def check_through_qpid(session: Any, destination: Destination, *, check_addresses: bool) -> None:
    """Raise NotAQueueError unless the destination is known to be a queue, because Qpid JMS always states a sender's kind."""
    if not check_by_probing(destination, partial(_refusal, session), find_queue=lambda _: None, check_addresses=check_addresses):
        raise SubscriptionAsQueueError.of(destination)


def _refusal(session: Any, role: LinkRole, name: str) -> str:
    try:
        if role == "send":
            session.createProducer(session.createQueue(name)).close()
        elif role == "subscribe":
            session.createConsumer(session.createTopic(name)).close()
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
