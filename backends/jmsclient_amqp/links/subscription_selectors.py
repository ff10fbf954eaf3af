"""Chooses the selector's text with which a receiver attaches, and applies `keep_existing` to that text.

Both rest on the same lookup of the subscription. Classic's subscriptions are never looked up, because that deletes their messages.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache, partial
from typing import Final

from jmsclient.transport.brokers import misread_selectors
from jmsclient.transport.brokers.misread_selectors import StoredSubscription
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.connection.context import AmqpContext, LinkSession
from jmsclient_amqp.links.subscriptions import check_existing, find_subscription, has_open_link
from jmsclient_amqp.links.termini import selector_of

_DIALECTS: Final = {
    "artemis": misread_selectors.ARTEMIS_AMQP,
    "activemq": misread_selectors.CLASSIC,
    "broker-j": misread_selectors.BROKER_J,
}


def with_selector_text(context: AmqpContext, session: LinkSession, spec: ReceiverSpec, deadline: float | None) -> ReceiverSpec:
    """Return `spec` with the selector to attach with. Blocks.

    Raises:
        InvalidSelectorError: The broker would misread the selector.
        ConfigurationError: Attaching would make the broker replace the durable subscription.
    """
    can_look_up = context.capabilities.verifies_subscriptions
    find = cache(partial(find_subscription, context, session, spec, deadline))

    def look_up() -> StoredSubscription:
        if not can_look_up:
            return StoredSubscription()
        source = find()
        return StoredSubscription(may_exist=source is not None, is_readable=True, selector=source and selector_of(source))

    dialect = _DIALECTS.get(context.product.provider, misread_selectors.STANDARD)
    chosen = replace(spec, selector=context.misread_selectors.text_for(spec, dialect, look_up))
    # A broker does not replace a subscription that has a consumer.
    if spec.keep_existing and can_look_up and not has_open_link(context, spec, deadline) and (existing := find()) is not None:
        check_existing(context, session, chosen, existing, deadline)
    return chosen
