"""Finds the send that has probably ended a connection to Classic, which neither announces nor names its frame limit."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.errors import JmsClientError
from jmsclient.transport.sender import SuspectedTooLargeError
from jmsclient_amqp.links.batch import SendBatch


def blame_largest_send(unconfirmed: Iterable[SendBatch], loss: JmsClientError) -> None:
    """Fail the send with the largest message, if it has no other message. The remaining sends merely lost their connection."""
    largest = max(unconfirmed, key=lambda batch: batch.largest_size, default=None)
    if largest is not None and len(largest.messages) == 1:
        largest.fail(SuspectedTooLargeError(str(loss)))
