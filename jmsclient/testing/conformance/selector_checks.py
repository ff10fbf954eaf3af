"""Conformance checks for selectors. A backend that accepts a selector must apply it, even if it does not declare `selectors`."""

from __future__ import annotations

from functools import partial

import pytest

from jmsclient.errors import InvalidSelectorError
from jmsclient.testing.conformance.check import allowed_counts, check, optional_feature, require, send_and_receive
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import ACCEPT, RETRY, SubscriptionKind

_SELECTORS = (
    "colour = 'Red'",
    "weight * 2 > 19 AND weight BETWEEN 1 AND 20",
    "colour LIKE 'R_d%' OR colour IN ('Green', 'Pink')",
    "urgent IS NOT NULL AND NOT (urgent = FALSE)",
    "JMSCorrelationID = 'c-1'",
    "JMSType = 'order'",
    "JMSPriority < 4",
)
"""Each matches only the messages whose bodies are "early" and "late"."""


def assert_selects(context: CheckContext, kind: SubscriptionKind) -> None:
    """Assert that each selector finds its messages behind others, and leaves the others as they were."""
    properties = {"colour": "Red", "weight": 10, "urgent": True}
    wanted = partial(context.content, properties=properties, correlation_id="c-1", type="order", priority=3)
    unwanted = partial(context.content, properties={"colour": "red", "weight": 9, "urgent": False}, correlation_id="c-2", type="x")
    context.send("plain", unwanted("other"))
    if kind == "browse":
        context.send(wanted("early"), wanted("late"))
    for selector in _SELECTORS:
        if kind == "queue":
            context.send(wanted("early"))
        with optional_feature(declared=context.capabilities.selectors):
            receiver, sink = context.open_receiver(kind=kind, selector=selector)
        receiver.request(2)
        context.wait_for_arrivals(sink, 1)
        if kind == "queue":
            context.send("plain", wanted("late"))
        receiver.settle(context.wait_for_arrivals(sink, 2), ACCEPT)
        assert sink.bodies == ["early", "late"], selector
        context.session.flush(context.deadline)
        receiver.close(context.deadline)
    expected = ["plain", "other", *(["early", "late"] if kind == "browse" else ["plain"] * len(_SELECTORS))]
    _, remaining = context.receive(len(expected))
    assert [arrival.content.body() for arrival in remaining] == expected
    assert all(arrival.delivery_count in allowed_counts(context, 0) for arrival in remaining)


@check("JMS-3.8")
def a_receiver_applies_its_selector(context: CheckContext) -> None:
    assert_selects(context, "queue")


@check("JMS-3.8")
def a_browser_applies_its_selector(context: CheckContext) -> None:
    require(context.capabilities.browse, "browse")
    assert_selects(context, "browse")


@check("JMS-3.8")
def a_selector_finds_an_id_behind_redelivered_messages(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "other", "wanted")
    receiver.settle(arrivals, RETRY)
    context.session.flush(context.deadline)
    with optional_feature(declared=context.capabilities.selectors):
        _, found = context.receive(1, selector=f"JMSMessageID = '{arrivals[1].content.message_id}'")
    assert found[0].content.body() == "wanted"


@check("JMS-3.8")
def an_invalid_selector_is_refused(context: CheckContext) -> None:
    require(context.capabilities.selectors, "selectors")
    with pytest.raises(InvalidSelectorError):
        context.open_receiver(selector="colour = = 'Red'")
