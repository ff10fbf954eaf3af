"""Brackets are added around each comparison that follows NOT, and nothing else changes."""

import pytest

from jmsclient import Queue, Topic
from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector.negation import bracket_negations
from jmsclient.transport.artemis_queues import check_selectors
from jmsclient.transport.contract import NotAQueueError, ReceiverSpec
from jmsclient.transport.negated_selectors import NegatedSelectors


@pytest.mark.parametrize(
    "marked",
    [
        "NOT [a = 1]",
        " not\t[a<>'x) AND ''NOT b = 1']\n",
        "NOT NOT [a >= 1] OR b = 2",
        "NOT [a IS NULL] AND NOT [b IS NOT NULL]",
        "NOT [a BETWEEN 1 AND 2] AND b",
        "NOT [a NOT BETWEEN (1) AND -(2 + b)] OR c",
        "NOT [a IN ('x', 'y')] OR NOT [a NOT LIKE 'x!%' ESCAPE '!']",
        "NOT[(a + 1) * 2 > 3]",
        "NOT [-a < 3]",
        "NOT[(NOT [a = 1]) = (b OR NOT [c = 2])]",
        "NOT (NOT [größe = '😀'] AND b) OR c",
        "a BETWEEN 1 AND 2 AND NOT [b = 1]",
        "NOT a",
        "NOT a AND b = 1",
        "NOT (a = 1)",
        "(NOT a) = TRUE",
        "a NOT IN ('NOT b = 1') AND note = 1 AND b IS NOT NULL",
    ],
)
def test_brackets_enclose_each_negated_comparison(marked):
    selector, expected = marked.translate({ord("["): None, ord("]"): None}), marked.replace("[", "(").replace("]", ")")
    assert bracket_negations(selector) == bracket_negations(expected) == expected


@pytest.mark.parametrize("selector", ["NOT a % 2 = 1", "NOT a = ", 'NOT "a b" = 1', "NOT XPATH '//a'", ""])
def test_unknown_text_is_unchanged(selector):
    assert bracket_negations(selector) == selector


@pytest.mark.parametrize(
    ("destination", "kind", "is_artemis", "is_stored"),
    [
        (Queue("q"), "queue", True, False),
        (Queue("a::q"), "browse", True, False),
        (Topic("t"), "topic", True, False),
        (Topic("t::q"), "topic", False, False),
        (Topic("t::q"), "topic", True, True),
        *((Topic("t"), kind, False, True) for kind in ("durable", "shared", "shared_durable")),
    ],
)
def test_stored_selector_keeps_its_text_and_warns_once(caplog, destination, kind, is_artemis, is_stored):
    selectors, spec = NegatedSelectors(), ReceiverSpec(destination=destination, kind=kind, selector="NOT a = 1")
    texts = {selectors.text_for(spec, is_artemis=is_artemis) for _ in range(2)}
    assert (texts, caplog.text.count("'NOT (a = 1)'")) == ({"NOT a = 1" if is_stored else "NOT (a = 1)"}, is_stored)


def test_requeue_does_not_trust_a_filter_that_artemis_misreads():
    message = PlainContent(kind=MessageKind.TEXT, body="tea", properties={"a": 2})
    check_selectors(Queue("t::q"), ["NOT (a = 1)"], [message])
    with pytest.raises(NotAQueueError):
        check_selectors(Queue("t::q"), ["NOT a = 1"], [message])
