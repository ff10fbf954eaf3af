"""Keeps a requeue over AMQP from garbling a message for the OpenWire consumers of ActiveMQ Classic.

By default, Classic stores a message that arrives over AMQP as its raw bytes, and gives those bytes to other protocols' consumers.
A connector with `transformer=jms` converts the message instead. Only a selector shows how a message is stored.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import Final

from jmsclient.errors import ConfigurationError, IllegalStateError, SendError, UnsupportedFeatureError
from jmsclient.jms.connection import Connection

STORED_AS_AMQP: Final = "JMS_AMQP_NATIVE IS NOT NULL"
STORED_AS_JMS: Final = "JMS_AMQP_NATIVE IS NULL"


class ClassicTransformer:
    """The transformer of a connection's AMQP connector, which is tested once, with a message on a temporary queue."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @cached_property
    def garbles(self) -> bool:
        """Whether OpenWire consumers cannot read what this connection sends. True if the broker refuses the test."""
        if self._connection.capabilities.move_marker is None:  # only Classic over AMQP has one
            return False
        with suppress(ConfigurationError, SendError, UnsupportedFeatureError), self._connection.create_session() as session:
            queue = session.create_temporary_queue()
            session.create_producer(queue).send("test")
            with session.create_browser(queue, STORED_AS_JMS) as browser:
                return not list(browser)
        return True

    @staticmethod
    def refusal() -> IllegalStateError:
        return IllegalStateError(
            "it was not sent over AMQP, and an OpenWire or STOMP consumer could not read it afterwards; "
            "use the broker's openwire:// URL, or set transport.transformer=jms on its AMQP connector"
        )
