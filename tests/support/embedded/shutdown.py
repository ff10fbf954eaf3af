"""Shuts down an embedded broker at the end of a test."""

from __future__ import annotations

from jmsclient_embedded import registry
from jmsclient_embedded.broker.core import Broker


def close_broker(broker: Broker) -> None:
    """Stop a broker even if it still has users. Messages that are not stored are lost."""
    with registry._lock:
        if broker in registry._user_counts:
            registry._forget(broker)
    registry._end(broker, None)
