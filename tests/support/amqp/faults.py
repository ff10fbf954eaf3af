"""Injects network faults into an AMQP transport."""

from __future__ import annotations

from jmsclient.transport.contract import Transport
from jmsclient_amqp.transport import AmqpTransport


def cut(transport: Transport) -> None:
    """Break the transport's socket without closing the AMQP connection."""
    assert isinstance(transport, AmqpTransport)
    transport.context.loop.break_socket()
