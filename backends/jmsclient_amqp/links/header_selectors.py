"""Chooses the text with which a receiver attaches to a topic of Artemis, if its selector names a JMS header.

Artemis translates the headers in a queue consumer's selector, but not in a subscription's, where they find no value. It also
deletes a durable subscription's messages if a link attaches with another text. So a receiver attaches with the text that its
subscription has, and translates for a new subscription only if no other client is expected to attach to it.
"""

from __future__ import annotations

import logging
from dataclasses import replace

from jmsclient.destination import Topic, display_name
from jmsclient.events import emit
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.links.subscriptions import check_definition, check_existing, find_subscription, has_open_link
from jmsclient_amqp.links.termini import selector_of
from jmsclient_amqp.products.artemis_filters import artemis_filter


def has_header_selector(context: AmqpContext, spec: ReceiverSpec) -> bool:
    """Return whether the receiver subscribes with a selector that the broker would misread."""
    if spec.selector is None or context.product.provider != "artemis" or not isinstance(spec.destination, Topic):
        return False
    return artemis_filter(spec.selector) != spec.selector


def with_subscription_text(context: AmqpContext, session: LinkSession, spec: ReceiverSpec, deadline: float | None) -> ReceiverSpec:
    """Return `spec` with the selector to attach with, and warn if its headers stay untranslated. Blocks.

    This also applies `keep_existing`, so that the check and the choice rest on the same lookup.
    """
    translated = replace(spec, selector=artemis_filter(spec.selector))
    is_further_lane = spec.name is not None and has_open_link(context, spec, deadline)
    if _names_queue(spec) or spec.kind == "shared":  # the filter of such a queue cannot be looked up
        chosen = spec
        if spec.keep_existing:
            check_definition(context, session, spec, deadline)
    elif spec.kind in ("durable", "shared_durable"):
        chosen = _choose_for_durable(context, session, spec, translated, deadline)
    else:
        chosen = translated
    if chosen is spec and not is_further_lane:
        _warn(spec, str(translated.selector))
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


def _warn(spec: ReceiverSpec, translation: str) -> None:
    topic = display_name(spec.destination)
    subject = f"subscription {spec.name!r} of {topic}"
    if _names_queue(spec):
        subject = f"{topic}, unless that queue has no filter,"
        remedy = f"Use a new queue, and write the selector as {translation!r}"
    elif _is_triggers_own(spec):
        remedy = (
            f"Deploy the trigger with a new subscription, and keep its name with name=, by default {spec.destination.address!r}. "
            "Let a worker with the old subscription finish its backlog, and then unsubscribe that. "
            f"If you prepare the new subscription's queue on the broker, give it the filter {translation!r}"
        )
    else:
        remedy = (
            f"Write the selector as {translation!r}, and use a new subscription name, because changing a subscription's "
            "selector deletes its waiting messages"
        )
    text = f"{subject} may miss messages, because Artemis does not match the JMS headers in its selector {spec.selector!r}"
    address = spec.destination.address
    emit("amqp", "header_not_matched", f"{text}. {remedy}", level=logging.WARNING, destination=address, subscription=spec.name)
