"""Decides whether a trigger's replicas elect one that consumes, and why not. It does no I/O."""

from __future__ import annotations

from jmsclient.destination import Topic
from jmsclient.transport.capabilities import GROUP_ID
from jmsclient.transport.contract import SourceStatus
from jmsclient.trigger.declaration.spec import Declaration


def needs_one_replica(declaration: Declaration) -> bool:
    """Return whether the trigger asks for an order, and its replicas would share the messages of its source."""
    source = declaration.destination
    is_subscriber = declaration.subscription is not None and declaration.adopt != "unshared"
    is_shared = is_subscriber if isinstance(source, Topic) else source.offset is None
    has_order = declaration.order_key is not None or declaration.serial
    return declaration.asks_for_order and has_order and is_shared and declaration.join is None


def broker_keeps_order(declaration: Declaration, order_property: str | None, *, keeps_groups: bool) -> bool:
    """Return whether the trigger's key is the property by which the broker gives messages to one consumer."""
    return declaration.order_key is not None and declaration.order_key == group_property(order_property, keeps_groups=keeps_groups)


def group_property(order_property: str | None, *, keeps_groups: bool) -> str | None:
    """Return the property by which the broker gives messages to one consumer, or None. See `Capabilities.order_property`.

    Groups count only with `keeps_groups`, because a broker or a queue may move them to another consumer.
    """
    if order_property not in (None, GROUP_ID):
        return order_property
    return GROUP_ID if keeps_groups else None


def settings_obstacle(declaration: Declaration) -> str | None:
    """Return the setting that rules out an election, as a clause for the user, or None."""
    history = declaration.history
    if history is None or not history.durable:
        return "it has no durable history"
    if not history.supports_records:
        return f"{type(history).__name__} cannot store a lease"
    if declaration.history_unavailable != "suspend":
        return f"it has history_unavailable={declaration.history_unavailable!r}"
    return "it is transacted" if declaration.transacted else None


def source_obstacle(status: SourceStatus, *, can_watch: bool) -> str | None:
    """Return the property of the source that rules out an election, as a clause for the user, or None.

    `can_watch` is whether a standby can find out that nobody consumes its source, by a count or with a browser.
    """
    if status.needs_consumers:
        return "its queue may lose or hold back messages unless every replica has a consumer"
    return None if can_watch else "a standby could neither count the consumers of its queue nor browse it"
