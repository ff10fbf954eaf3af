"""Finds the virtual topic from which ActiveMQ Classic copied a message to a consumer's queue."""

from __future__ import annotations

from typing import Any

VIRTUAL_TOPIC = "JMS_jmsclient_virtual_topic"
"""The property that names the topic. Copies keep it, and forwards drop it."""


def virtual_topic(message: Any) -> str | None:
    """Return the name of the topic to which an OpenWire message was published, or None if it was sent to a queue."""
    try:
        origin = message.getOriginalDestination()
    except AttributeError:  # a pool or an application server has wrapped the message
        return None
    return str(origin.getPhysicalName()) if origin is not None and origin.isTopic() else None
