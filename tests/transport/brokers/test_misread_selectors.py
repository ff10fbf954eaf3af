"""A misread selector is corrected unless that could replace a subscription, and a misread filter proves nothing."""

import pytest

from jmsclient import InvalidSelectorError, Queue, Topic
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import DeadLetterRecord
from jmsclient.transport.brokers.artemis_queues import check_selectors
from jmsclient.transport.brokers.misread_selectors import (
    ARTEMIS_AMQP,
    ARTEMIS_QPID_JMS,
    CLASSIC,
    MisreadSelectors,
    StoredSubscription,
)
from jmsclient.transport.contract import NotAQueueError, ReceiverSpec

GUARDS = " AND a IS NOT NULL AND b IS NOT NULL"
UNKNOWN, MISSING = StoredSubscription(), StoredSubscription(may_exist=False, is_readable=True)


def stored(selector):
    return StoredSubscription(is_readable=True, selector=selector)


@pytest.mark.parametrize(
    ("destination", "kind", "dialect", "is_stored"),
    [
        (Queue("q"), "queue", ARTEMIS_AMQP, False),
        (Queue("a::q"), "browse", ARTEMIS_AMQP, False),
        (Topic("t"), "topic", ARTEMIS_AMQP, False),
        (Topic("t::q"), "topic", CLASSIC, False),
        (Topic("t::q"), "topic", ARTEMIS_AMQP, True),
        *((Topic("t"), kind, CLASSIC, True) for kind in ("durable", "shared", "shared_durable")),
    ],
)
def test_selector_is_reworded_unless_the_broker_would_store_it(destination, kind, dialect, is_stored):
    spec = ReceiverSpec(destination=destination, kind=kind, selector="NOT a = 1")
    if is_stored:
        with pytest.raises(InvalidSelectorError, match=r"Write the selector as 'NOT \(a = 1\)'"):
            MisreadSelectors().text_for(spec, dialect)
    else:
        assert MisreadSelectors().text_for(spec, dialect) == "NOT (a = 1)"


@pytest.mark.parametrize(
    ("selector", "subscription", "options", "expected", "warns"),
    [
        ("a<>b", MISSING, {"is_private": True}, f"a <> b{GUARDS}", False),
        ("a<>b", stored(f"a <> b{GUARDS}"), {}, f"a <> b{GUARDS}", False),
        ("a<>b", stored("a<>b"), {"is_private": True}, "a<>b", True),
        ("a<>b", UNKNOWN, {"is_private": True}, "a<>b", True),
        ("a<>b", stored("c"), {"is_private": True}, "a<>b", False),
        ("a<>b OR JMSPriority=9", stored("a<>b OR AMQPriority=9"), {"is_private": True}, "a<>b OR AMQPriority=9", True),
        ("NOT a = 1", UNKNOWN, {"is_adopted": True}, "NOT a = 1", True),
        ("a<>b", MISSING, {"is_adopted": True}, "a<>b", True),
    ],
)
def test_subscription_keeps_the_text_that_it_may_have_and_warns_once(caplog, selector, subscription, options, expected, warns):
    selectors = MisreadSelectors()
    spec = ReceiverSpec(destination=Topic("t"), kind="durable", name="s", selector=selector, **options)
    texts = {selectors.text_for(spec, ARTEMIS_AMQP, lambda: subscription) for _ in range(2)}
    assert (texts, [record.event for record in caplog.records]) == ({expected}, ["selector_misread"] * warns)


@pytest.mark.parametrize(
    ("selector", "subscription", "is_private"),
    [
        ("a<>b", MISSING, False),
        ("a<>b", StoredSubscription(may_exist=False), True),
        ("1 <> a", stored("1 <> a"), True),
        ("JMSPriority = 9", UNKNOWN, True),
    ],
)
def test_subscription_is_refused_if_its_text_can_be_neither_corrected_nor_tolerated(selector, subscription, is_private):
    spec = ReceiverSpec(destination=Topic("t"), kind="durable", name="s", selector=selector, is_private=is_private)
    with pytest.raises(InvalidSelectorError, match="Write the selector as"):
        MisreadSelectors().text_for(spec, ARTEMIS_AMQP, lambda: subscription)


def test_new_non_durable_subscription_keeps_a_comparison_through_qpid_jms():
    spec = ReceiverSpec(destination=Topic("t"), kind="shared", name="s", selector="a<>b")
    assert MisreadSelectors().text_for(spec, ARTEMIS_QPID_JMS, lambda: StoredSubscription(may_exist=False)) == "a<>b"


@pytest.mark.parametrize("kind", ["durable", "shared_durable", "shared"])
def test_qpid_jms_keeps_a_selector_on_headers_only_if_its_subscription_may_exist(caplog, kind):
    def text_for(selector, subscription):
        spec = ReceiverSpec(destination=Topic("t"), kind=kind, name="s", selector=selector, is_private=True)
        return MisreadSelectors().text_for(spec, ARTEMIS_QPID_JMS, lambda: subscription)

    assert text_for("JMSPriority = 9", UNKNOWN) == "JMSPriority = 9"
    assert "Write the selector as 'AMQPriority = 9'" in caplog.text
    for refused in (("JMSPriority = 9", StoredSubscription(may_exist=False)), ("NOT JMSPriority = 9", UNKNOWN)):
        with pytest.raises(InvalidSelectorError):
            text_for(*refused)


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
