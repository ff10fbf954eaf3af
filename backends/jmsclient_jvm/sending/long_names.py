"""Finds out whether a destination's name fits in the AMQP frames of Qpid JMS.

That client neither checks nor reveals the frame size, and the broker answers a larger frame by ending the connection, often without
a reason. So an extremely long name is first tried on a connection of its own.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import jpype

from jmsclient.errors import InvalidDestinationError, printable
from jmsclient_jvm.context import AUTO, JvmContext

MAX_UNTRIED_BYTES = 30_000
"""The size up to which a name needs no trial. The client writes it twice, and brokers' frames hold at least 64 KiB by default."""
_TRIAL_MILLISECONDS = 1000
_QPID_JMS = "org.apache.qpid.jms"


def check_name_fits(context: JvmContext, name: str, target: Any) -> None:
    """Raise InvalidDestinationError if a producer for the Java destination `target` would end the connection."""
    size = len(name.encode(errors="replace"))
    if size <= MAX_UNTRIED_BYTES or not context.vendor.startswith(_QPID_JMS):
        return
    if _ends_connection(context, target) and context.is_alive():
        raise InvalidDestinationError(
            f"the name {printable(name, 100)!r} does not fit in an AMQP frame: its {size} bytes end the connection; shorten it"
        )


def _ends_connection(context: JvmContext, target: Any) -> bool:
    """Return whether a new connection works until it opens a producer for `target`, and has failed afterwards."""
    try:
        connection = context.factory.createConnection(*context.profile.credentials(context.endpoint))
    except jpype.JException:
        return False
    is_tried = False
    try:
        session = connection.createSession(False, AUTO)
        connection.setRequestTimeout(_TRIAL_MILLISECONDS)
        is_tried = True
        with suppress(jpype.JException):  # the broker reacts to the oversized frame only when the next one arrives
            session.createProducer(target)
        connection.createSession(False, AUTO)
    except jpype.JException as exception:
        return is_tried and "TimedOut" not in type(exception).__name__
    finally:
        with suppress(jpype.JException):
            connection.close()
    return False
