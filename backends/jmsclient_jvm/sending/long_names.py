"""Finds out whether a destination's name fits in the frames of Qpid JMS or of Artemis's client.

These clients neither check nor reveal the frame size, and the broker answers a larger frame by ending the connection, often without
a reason. So an extremely long name is first tried on a connection of its own.
"""

from __future__ import annotations

from contextlib import suppress

import jpype

from jmsclient.destination import Destination
from jmsclient.errors import InvalidDestinationError, printable
from jmsclient_jvm.codec.destinations import to_java
from jmsclient_jvm.context import AUTO, JvmContext

MAX_UNTRIED_BYTES = 30_000
"""The size up to which a name needs no trial. It fits twice in the default frames, also at Artemis's two bytes per character."""
_TRIAL_MILLISECONDS = 1000
_QPID_JMS = "org.apache.qpid.jms"
_ARTEMIS = "org.apache.activemq.artemis"


def check_name_fits(context: JvmContext, destination: Destination) -> None:
    """Raise InvalidDestinationError if a producer for the destination would end the connection."""
    name = destination.name
    size = len(name.encode(errors="replace"))
    if size <= MAX_UNTRIED_BYTES or not context.vendor.startswith((_QPID_JMS, _ARTEMIS)):
        return
    if _ends_connection(context, destination) and context.is_alive():
        raise InvalidDestinationError(
            f"the name {printable(name, 100)!r} does not fit in the broker's frame: its {size} bytes end the connection; shorten it"
        )


def _ends_connection(context: JvmContext, destination: Destination) -> bool:
    """Return whether a new connection works until it opens a producer for the destination, and has failed afterwards."""
    try:
        connection = context.factory.createConnection(*context.profile.credentials(context.endpoint))
    except jpype.JException:
        return False
    is_tried = False
    try:
        session = connection.createSession(False, AUTO)
        if context.vendor.startswith(_QPID_JMS):
            connection.setRequestTimeout(_TRIAL_MILLISECONDS)
        is_tried = True
        with suppress(jpype.JException):  # the broker reacts to the oversized frame only when the next one arrives
            session.createProducer(to_java(context, session, destination))
        connection.createSession(False, AUTO)
    except jpype.JException as exception:
        return is_tried and "TimedOut" not in type(exception).__name__
    finally:
        with suppress(jpype.JException):
            connection.close()
    return False
