"""Reports that a trigger's receiver waits, because its source has all the consumers that the broker admits."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.transport.reconnect.receiver import ReconnectingReceiver


def log_wait(receiver: ReconnectingReceiver, others: Iterable[ReconnectingReceiver]) -> None:
    """Log the first wait among a trigger's receivers of one source. `others` are the other receivers of the connection."""
    spec = receiver.spec
    source = (spec.destination, spec.name, spec.consumers)
    siblings = [other for other in others if (other.spec.destination, other.spec.name, other.spec.consumers) == source]
    name, address = display_name(spec.destination), spec.destination.address
    if not siblings:
        receiver.is_standby = True
        text = f"{name} admits no further consumer; this process takes over when another consumer closes"
        emit("connection", "standby", text, destination=address)
    elif all(other.inner is not None for other in siblings):
        text = f"the trigger on {name} runs fewer handlers than configured, because the broker admits no further consumer"
        emit("connection", "consumer_limit", text, level=logging.WARNING, destination=address)


def log_end_of_wait(receiver: ReconnectingReceiver) -> None:
    """Log that the broker has admitted the receiver, if it was a standby."""
    if receiver.is_standby:
        receiver.is_standby = False
        destination = receiver.spec.destination
        emit("connection", "took_over", f"this process has taken over {display_name(destination)}", destination=destination.address)
