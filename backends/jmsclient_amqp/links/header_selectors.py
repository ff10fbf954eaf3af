"""Chooses the text with which a receiver attaches to a topic of Artemis, if its selector names a JMS header.

Artemis translates the headers in a queue consumer's selector, but not in a subscription's, where they find no value. It also
deletes a durable subscription's messages if a link attaches with another text. So a receiver attaches with the text that its
subscription has, and translates for a new subscription only if no other client is expected to attach to it. It is refused
if the headers would stay untranslated.
"""

from __future__ import annotations

from dataclasses import replace

from jmsclient.destination import Topic
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.links.subscriptions import check_definition, check_existing, find_subscription
from jmsclient_amqp.links.termini import selector_of
from jmsclient_amqp.products.artemis_filters import artemis_filter


def has_header_selector(context: AmqpContext, spec: ReceiverSpec) -> bool:
    """Return whether the receiver subscribes with a selector that the broker would misread."""
    if spec.selector is None or context.product.provider != "artemis" or not isinstance(spec.destination, Topic):
        return False
    return artemis_filter(spec.selector) != spec.selector


def with_subscription_text(context: AmqpContext, session: LinkSession, spec: ReceiverSpec, deadline: float | None) -> ReceiverSpec:
    """Return `spec` with the selector to attach with. Raise InvalidSelectorError if its headers stay untranslated. Blocks.

    This also applies `keep_existing`, so that the check and the choice rest on the same lookup.
    """
    translated = replace(spec, selector=artemis_filter(spec.selector))
    if _names_queue(spec) or spec.kind == "shared":  # the filter of such a queue cannot be looked up
        chosen = spec
        if spec.keep_existing:
            check_definition(context, session, spec, deadline)
    elif spec.kind in ("durable", "shared_durable"):
        chosen = _choose_for_durable(context, session, spec, translated, deadline)
    else:
        chosen = translated
    if chosen is spec:
        remedy = f"Write the selector as {translated.selector!r}"
        context.misread_selectors.refuse(spec, "Artemis does not match the JMS headers in", remedy)
    return chosen


def _choose_for_durable(
    context: AmqpContext, session: LinkSession, spec: ReceiverSpec, translated: ReceiverSpec, deadline: float | None
) -> ReceiverSpec:
    existing = find_subscription(context, session, spec, deadline)
    if existing is None:
        return translated if _is_triggers_own(spec) else spec
    chosen = translated if selector_of(existing) == translated.selector else spec
    if spec.keep_existing:
        check_existing(context, session, chosen, existing, deadline)
    return chosen


def _names_queue(spec: ReceiverSpec) -> bool:
    """Return whether the destination is `TOPIC::QUEUE`. That queue is the subscription, whatever the receiver's kind."""
    return "::" in spec.destination.name


def _is_triggers_own(spec: ReceiverSpec) -> bool:
    """Return whether only triggers attach to the subscription. Those of any release refuse to replace it."""
    return spec.keep_existing and not spec.is_adopted
