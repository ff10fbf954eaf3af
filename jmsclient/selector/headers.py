"""Defines the header fields that a selector can use, and reads their values.

Selectors can use six header fields and JMSXDeliveryCount, which the caller supplies because it is not part of the content. As in
JMS, times are milliseconds and delivery modes are strings. See Jakarta Messaging 3.1 sections 3.4, 3.5.9 and 3.8.1.1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from jmsclient.message import DEFAULT_PRIORITY, Content
from jmsclient.message.conversion import DELIVERY_COUNT


def _timestamp_millis(content: Content) -> int | None:
    seconds = content.header("timestamp")
    return None if seconds is None else round(seconds * 1000)


def _delivery_mode(content: Content) -> str:
    return "PERSISTENT" if content.header("persistent") else "NON_PERSISTENT"


def _priority(content: Content) -> int:
    priority = content.header("priority")
    return DEFAULT_PRIORITY if priority is None else int(priority)


HEADERS: dict[str, Callable[[Content], Any]] = {
    "JMSCorrelationID": lambda content: content.header("correlation_id"),
    "JMSDeliveryMode": _delivery_mode,
    "JMSMessageID": lambda content: content.message_id,
    "JMSPriority": _priority,
    "JMSTimestamp": _timestamp_millis,
    "JMSType": lambda content: content.header("type"),
}


def is_reserved(name: str) -> bool:
    """Return whether a name is reserved by JMS and cannot be used in a selector."""
    return name.startswith("JMS") and not name.startswith(("JMSX", "JMS_")) and name not in HEADERS


def reader(content: Content, properties: Callable[[str], Any], delivery_count: int | None) -> Callable[[str], Any]:
    """Return a function that reads any identifier of one message. Header fields take precedence over properties.

    The delivery count is never read from the properties, because a sender could have set it.
    """

    def read(name: str) -> Any:
        if name in HEADERS:
            return HEADERS[name](content)
        if name == DELIVERY_COUNT:
            return delivery_count
        return properties(name)

    return read
