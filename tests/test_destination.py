"""Destinations and their URI (RA-2)."""

from __future__ import annotations

import copy
import pickle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient.destination import (
    Destination,
    Persistence,
    Queue,
    ReadAheadAllowed,
    ReadAheadClosePolicy,
    Topic,
    display_name,
    parse_destination,
)
from jmsclient.errors import InvalidDestinationError

ALLOWED = {
    ReadAheadAllowed.YES: ["YES", "yes", "ENABLED", "Enabled", "1", 1, ReadAheadAllowed.YES],
    ReadAheadAllowed.NO: ["NO", "no", "DISABLED", "disabled", "0", 0],
    ReadAheadAllowed.AS_DEST: ["AS_DEST", "as_q_def", "AS_TOPIC_DEF", "-1", -1],
}
POLICY = {
    ReadAheadClosePolicy.DELIVER_CURRENT: ["DELIVER_CURRENT", "deliver_current", "1", 1],
    ReadAheadClosePolicy.DELIVER_ALL: ["DELIVER_ALL", "Deliver_All", "2", 2],
}
PERSISTENCE = {
    Persistence.APP: ["APP", "app", "-2", -2],
    Persistence.QDEF: ["QDEF", "-1", -1],
    Persistence.NON: ["NON", "1", 1],
    Persistence.PERS: ["pers", "2", 2],
}


def rows(words: dict[Any, list[Any]]) -> list[tuple[Any, Any]]:
    return [(spelling, member) for member, spellings in words.items() for spelling in spellings]


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(("spelling", "member"), rows(ALLOWED), ids=repr)
@pytest.mark.parametrize("key", ["readAheadAllowed", "READAHEADALLOWED", "raald", "RAALD"])
def test_read_ahead_allowed_accepts_names_aliases_and_numbers(key: str, spelling: Any, member: Any) -> None:
    assert Queue("Q", read_ahead_allowed=spelling).read_ahead_allowed is member
    assert parse_destination(f"queue:///Q?{key}={spelling}").read_ahead_allowed is member


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(("spelling", "member"), rows(POLICY), ids=repr)
@pytest.mark.parametrize("key", ["readAheadClosePolicy", "RACP", "racp"])
def test_close_policy_accepts_names_aliases_and_numbers(key: str, spelling: Any, member: Any) -> None:
    assert Topic("T", read_ahead_close_policy=spelling).read_ahead_close_policy is member
    assert parse_destination(f"topic:///T?{key}={spelling}").read_ahead_close_policy is member


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(("spelling", "member"), rows(PERSISTENCE), ids=repr)
def test_persistence_accepts_names_and_numbers(spelling: Any, member: Any) -> None:
    assert Queue("Q", persistence=spelling).persistence is member
    assert parse_destination(f"queue:///Q?persistence={spelling}").persistence is member


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(
    ("option", "value", "named"),
    [
        ("read_ahead_allowed", "maybe", "readAheadAllowed='maybe'.*AS_DEST.*YES.*ENABLED.*-1, 0, 1"),
        ("read_ahead_allowed", 2, "readAheadAllowed=2"),
        ("read_ahead_close_policy", True, "readAheadClosePolicy=True"),
        ("persistence", True, "persistence=True"),
        ("read_ahead_allowed", None, "readAheadAllowed=None"),
        ("read_ahead_allowed", ReadAheadClosePolicy.DELIVER_CURRENT, "readAheadAllowed=.*DELIVER_CURRENT"),
        ("read_ahead_close_policy", "DELIVER_NONE", "readAheadClosePolicy='DELIVER_NONE'.*DELIVER_CURRENT, DELIVER_ALL"),
        ("read_ahead_close_policy", 0, "readAheadClosePolicy=0"),
        ("persistence", "3", "persistence='3'.*APP, QDEF, NON, PERS"),
    ],
)
def test_invalid_option_error_names_property_and_allowed_values(option: str, value: Any, named: str) -> None:
    with pytest.raises(InvalidDestinationError, match=named):
        Queue("Q", **{option: value})


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize("text", ["queue:///Q", "queue://Q", "queue://QM/Q", "Q", "QUEUE:///Q", " Q "])
def test_equivalent_queue_uris_parse_to_same_queue(text: str) -> None:
    assert parse_destination(text) == Queue("Q")


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(
    ("text", "error_text"),
    [
        ("", "name is missing"),
        ("queue:///", "name is missing"),
        ("queue://QM/", "name is missing"),
        ("queue:Q", "write it as queue:///NAME"),
        ("kafka:///Q", "expected queue:///NAME"),
        ("queue:///Q?colour=red", "unknown property 'colour'"),
        ("queue:///Q?targetClent=1", "on IBM MQ also targetClient, .*replyToStyle"),
        ("queue:///Q?", "unknown property ''"),
        ("queue:///Q?&", "unknown property ''"),
        ("queue:///Q?readAheadAllowed", "has no value"),
        ("queue:///Q?readAheadAllowed=", "has no value"),
        ("queue:///Q?readAheadAllowed=YES&raald=NO", "given twice"),
        ("queue:///Q%01", "control characters"),
        ("queue:///%FF", "percent-encoded UTF-8"),
        ("queue:///%20", "expected a name"),
    ],
)
def test_malformed_destination_error_explains_the_problem(text: str, error_text: str) -> None:
    with pytest.raises(InvalidDestinationError, match=error_text):
        parse_destination(text)


@pytest.mark.parametrize(
    "query", ["targetClient=1&&replyToStyle=1", "targetClient=1&replyToStyle=1&", "&targetClient=1&replyToStyle=1"]
)
def test_empty_option_is_skipped(query: str) -> None:
    assert parse_destination(f"queue:///Q?{query}") == Queue("Q", properties={"targetClient": 1, "replyToStyle": 1})


@pytest.mark.parametrize("value", [None, 7, b"Q", ["Q"]], ids=repr)
def test_non_string_destination_is_refused(value: Any) -> None:
    with pytest.raises(InvalidDestinationError):
        parse_destination(value)
    with pytest.raises(InvalidDestinationError):
        Queue(value)


names = st.text(st.characters(min_codepoint=32, exclude_categories=["Cs"]), min_size=1).filter(str.strip)
destinations: st.SearchStrategy[Destination] = st.builds(
    lambda kind, name, allowed, policy, persistence: kind(
        name, read_ahead_allowed=allowed, read_ahead_close_policy=policy, persistence=persistence
    ),
    st.sampled_from([Queue, Topic]),
    names,
    st.sampled_from(ReadAheadAllowed),
    st.sampled_from(ReadAheadClosePolicy),
    st.sampled_from(Persistence),
)


@pytest.mark.rule("RA-2")
@given(destinations)
def test_destination_round_trips_through_its_uri(destination: Destination) -> None:
    again = parse_destination(str(destination))
    assert again == destination
    assert hash(again) == hash(destination)
    assert parse_destination(destination.address).name == destination.name
    assert pickle.loads(pickle.dumps(destination)) == copy.deepcopy(destination) == destination


def test_destination_is_an_immutable_value_object() -> None:
    queue = Queue("Q", read_ahead_allowed="yes")
    assert parse_destination(queue) is queue
    assert queue != Topic("Q", read_ahead_allowed="yes")
    assert queue.address == "queue:///Q"
    assert str(queue) == "queue:///Q?readAheadAllowed=YES"
    with pytest.raises(AttributeError):
        queue.name = "other"  # type: ignore[misc]


@pytest.mark.parametrize(
    "settings", [{"bindings": ["shop/order.#", "audit", "a/b&c=%"]}, {"offset": 0}, {"offset": "2026-01-02T03:04:05+01:00"}]
)
def test_bindings_and_offsets_survive_in_the_uri_but_not_in_the_address(settings):
    queue = Queue("q", **settings)
    assert parse_destination(str(queue)) == queue != Queue("q")
    assert queue.address == "queue:///q"


@pytest.mark.parametrize("uri", ["q?offset=-1", "q?offset=2026-01-02", "q?bind=/key", "q?bind=a/%00", "topic:///t?bind=shop"])
def test_invalid_bindings_and_offsets_are_refused(uri):
    with pytest.raises(InvalidDestinationError):
        parse_destination(uri)


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("queue:///orders", "orders"),
        ("queue:///gr%C3%B6%C3%9Fe%201", "größe 1"),
        ("queue:////exchanges/billing/paid", "/exchanges/billing/paid"),
        ("queue:///orders?jndi=true", "orders?jndi=true"),
        ("queue:///why%3F", "why%3F"),
        ("queue:///topic:prices", "queue:///topic:prices"),
        ("queue:///-x", "queue:///-x"),
        ("queue://QM/orders", "queue://QM/orders"),
        ("topic:///prices", "topic:///prices"),
        ("a trigger%20name", "a trigger%20name"),
    ],
)
def test_display_name_is_short_and_names_the_same_destination(address, shown):
    assert display_name(address) == shown
    assert parse_destination(shown) == parse_destination(address)


def test_display_name_of_a_join_shortens_each_queue():
    assert display_name("and:queue:///orders,topic:///paid") == "and:orders,topic:///paid"
    assert display_name("and") == "and"


@pytest.mark.parametrize(
    ("query", "properties"),
    [
        ("destDescription=a+b%2B", {"description": "a b+"}),
        ("destDescription=&alternateUserId=&persistence=3", {}),
        ("JMS_IBM_Unmappable_Replacement=-3&XMSC_WMQ_REPLYTO_STYLE=1", {"replyToStyle": "1"}),
    ],
)
def test_properties_that_ibms_classes_print_are_accepted(query, properties):
    destination = parse_destination(f"queue:///Q?{query}")
    assert destination == parse_destination(str(destination)) == Queue("Q", properties=properties)
