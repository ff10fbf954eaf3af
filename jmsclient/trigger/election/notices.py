"""The events that say how far a trigger's order holds, and which part a replica has in its election (TR-71)."""

from __future__ import annotations

import logging
from typing import Literal

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.transport.capabilities import GROUP_ID
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.election.eligibility import group_property
from jmsclient.trigger.election.lease_scope import LeaseScope

Role = Literal["active", "standby", "shared"]
"""A replica holds the lease, takes no messages, or consumes beside the holder."""


def log_role(trigger: str, role: Role, text: str, level: int) -> None:
    """Log that a replica has a new role."""
    text = f"trigger {display_name(trigger)!r} {text}"
    if role == "active":
        emit("trigger", "replica_active", text, level=level, trigger=trigger)
    elif role == "standby":
        emit("trigger", "replica_standby", text, level=level, trigger=trigger)
    else:
        emit("trigger", "replica_shared", text, level=level, trigger=trigger)


def log_blocked(trigger: str, error: Exception) -> None:
    """Warn that the broker has not let a replica open or close its consumer."""
    text = (
        f"trigger {display_name(trigger)!r} cannot take its part in the election of its active replica, and keeps trying: {error}"
    )
    emit("trigger", "replica_blocked", text, level=logging.WARNING, trigger=trigger)


def log_neighbour(own: LeaseScope, other: LeaseScope) -> None:
    """Warn that a trigger with a lease of its own consumes the same source."""
    selector = f"the selector {other.selector!r}" if other.selector else "no selector"
    text = (
        f"trigger {display_name(own.trigger)!r} consumes {display_name(own.address)} beside a running trigger "
        f"{display_name(other.trigger)!r}, which has {selector}. Each elects its own active replica, so the order holds only if "
        "all messages of a key reach the same one; to change a selector, stop the earlier replicas first"
    )
    emit("trigger", "replica_apart", text, level=logging.WARNING, trigger=own.trigger)


def log_other_broker(trigger: str, holder: str) -> None:
    """Warn that a standby no longer waits for a holder with an unrelated URL."""
    text = (
        f"trigger {display_name(trigger)!r} no longer stands by for {holder}, which has another URL and seems to use another "
        "broker, because nobody consumed this queue; the order holds only if each key's messages stay on one of them"
    )
    emit("trigger", "replica_apart", text, level=logging.WARNING, trigger=trigger)


def log_order_scope(declaration: Declaration, obstacle: str | None, order_property: str | None, *, reads_ahead: bool) -> None:
    """Log how far the order of a trigger without an election holds. Warn if `obstacle` has prevented one."""
    order_by = declaration.order_key
    if order_by is None and obstacle is None:
        return
    if order_by is None:
        subject = "its messages"
    else:
        subject = f"messages with the same {'order_by key' if order_by.endswith('()') else repr(order_by)}"
    scope = "; other workers may run them concurrently" if reads_ahead else _scope(order_by, order_property)
    text = f"trigger {display_name(declaration.name)!r} keeps {subject} in order within this worker{scope}"
    if obstacle is not None:
        way_out = "remove ordered=True" if order_by is None else "set ordered=False"  # False would end a serial trigger's order
        text += f". Its replicas elect no active one, because {obstacle}; change that, run one replica, or {way_out}"
    level = logging.INFO if obstacle is None else logging.WARNING
    emit("trigger", "order_within_worker", text, level=level, trigger=declaration.name, order_by=order_by)


def _scope(order_by: str | None, order_property: str | None) -> str:
    """Describe the order across workers. Brokers keep it only in a group, or on a queue with one active consumer.

    An AMQP client cannot detect such a queue, so the text names it as an exception.
    """
    broker_key = group_property(order_property, keeps_groups=False)
    if order_by is not None and order_by == broker_key:
        return ", and the broker keeps their order across workers"
    scope = "; other workers may run them concurrently, unless the queue is exclusive or has a single active consumer"
    if order_by == GROUP_ID:
        return f"{scope}, or the broker gives each group to one consumer, as Artemis does by default"
    if broker_key is not None:
        return f"{scope}, or they have the same {broker_key}"
    return f"{scope}, or they have the same {GROUP_ID} and the broker gives each group to one consumer"
