"""The negations that Artemis and Classic misread are reworded, and nothing else changes."""

import pytest

from jmsclient import InvalidSelectorError, Queue, Topic
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import DeadLetterRecord
from jmsclient.selector.negation import bracket_negations, reword_negations
from jmsclient.transport.brokers.artemis_queues import check_selectors
from jmsclient.transport.brokers.misread_selectors import MisreadSelectors
from jmsclient.transport.contract import NotAQueueError, ReceiverSpec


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
    assert reword_negations(selector) == selector


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ("NOT 1 = a", "NOT (a = 1)"),
        ("NOT (1=a)", "NOT (a = 1)"),
        ("'EU' <> region AND -1 <> a + 1", "region <> 'EU' AND a + 1 <> -1"),
        ("NOT (b OR ('=' = a AND NOT (2 = c)))", "NOT (b OR (a = '=' AND NOT (2 = c)))"),
        ("NOT'x' = a", "NOT(a = 'x')"),
        ("b BETWEEN 1 AND 2 AND NOT (1 + 1) = (a)", "b BETWEEN 1 AND 2 AND NOT ((a) = (1 + 1))"),
        *((text, text) for text in ("1 = a AND NOT b", "NOT (1 <> a)", "NOT (1 < a)", "NOT (1 = 1)", "a <> b", "NOT (a = 1)")),
    ],
)
def test_constant_goes_last_if_a_missing_property_would_match(selector, expected):
    assert reword_negations(selector) == reword_negations(expected) == expected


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
def test_selector_is_reworded_unless_the_broker_would_store_it(destination, kind, is_artemis, is_stored):
    spec = ReceiverSpec(destination=destination, kind=kind, selector="NOT a = 1")
    if is_stored:
        with pytest.raises(InvalidSelectorError, match=r"Write the selector as 'NOT \(a = 1\)'"):
            MisreadSelectors().text_for(spec, is_artemis=is_artemis)
    else:
        assert MisreadSelectors().text_for(spec, is_artemis=is_artemis) == "NOT (a = 1)"


def test_adopted_subscription_keeps_its_text_and_warns_once(caplog):
    selectors = MisreadSelectors()
    spec = ReceiverSpec(destination=Topic("t"), kind="durable", name="s", selector="NOT a = 1", is_adopted=True)
    texts = {selectors.text_for(spec, is_artemis=True) for _ in range(2)}
    assert (texts, [record.event for record in caplog.records]) == ({"NOT a = 1"}, ["selector_misread"])


def test_only_characters_beyond_the_basic_plane_are_refused():
    MisreadSelectors().check_characters(ReceiverSpec(destination=Queue("q"), selector="a = 'é€茶'"))
    with pytest.raises(InvalidSelectorError, match="cannot match '🍵'"):
        MisreadSelectors().check_characters(ReceiverSpec(destination=Queue("q"), selector="a = 'green 🍵'"))


def test_requeue_does_not_trust_a_filter_that_artemis_misreads():
    message = PlainContent(kind=MessageKind.TEXT, body="tea", properties={"a": 2})
    check_selectors(Queue("t::q"), ["NOT (a = 1)"], [message])
    with pytest.raises(NotAQueueError, match="applies NOT only to the next value of 'NOT a = 1'"):
        check_selectors(Queue("t::q"), ["NOT a = 1"], [message])


def moved_from(address, queue, routing_type):
    return {"_AMQ_ORIG_ADDRESS": address, "_AMQ_ORIG_QUEUE": queue, "_AMQ_ORIG_ROUTING_TYPE": routing_type}


def failed_in(address, subscription=None):
    return DeadLetterRecord(original_destination=address, subscription=subscription).properties()


@pytest.mark.parametrize(
    ("record", "source", "other"),
    [
        (moved_from("t", "q", 0), "t::q", "t::r"),
        (moved_from("t", "q", 0), "q", "t"),
        (moved_from("q", "q", 1), "q", "r"),
        (failed_in("queue:///q"), "q", "t::r"),
        (failed_in("topic:///t::q"), "t::q", "t::r"),
        (failed_in("topic:///t", "billing"), "t::billing-0123abcd:global", "u::billing-0123abcd:global"),
        (failed_in("topic:///t", "eu.billing"), r"t::shop.eu\.billing", "t::shop.eu.billing:global"),
    ],
)
def test_dead_letter_returns_only_to_its_own_queue_despite_a_bare_negation(record, source, other):
    letter = PlainContent(kind=MessageKind.TEXT, body="tea", properties={"a": 2, **record})
    check_selectors(Queue(source), ["NOT a = 1"], [letter])
    with pytest.raises(NotAQueueError, match="NOT"):
        check_selectors(Queue(other), ["NOT a = 1"], [letter])
    with pytest.raises(NotAQueueError):  # the queue was created again, with another filter
        check_selectors(Queue(source), ["NOT a = 2"], [letter])
