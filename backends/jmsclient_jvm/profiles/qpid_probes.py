"""Checks a send to Artemis's `ADDRESS::QUEUE` through Qpid JMS. Other brokers pass, because only Artemis's texts count."""

from __future__ import annotations

from functools import partial
from typing import Any

import jpype

from jmsclient.destination import Destination
from jmsclient.transport.artemis_queues import LinkRole, SubscriptionAsQueueError, check_by_probing


def check_through_qpid(session: Any, destination: Destination) -> None:
    """Raise NotAQueueError unless the destination is known to be a queue, because Qpid JMS always states a sender's kind."""
    if not check_by_probing(destination, partial(_refusal, session), find_queue=lambda _: None):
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
        return str(exception)
    return ""
