"""A selector that a broker would misread is reworded, and any other keeps its exact text."""

import random
from contextlib import contextmanager

import pytest

from jmsclient import connect
from jmsclient.selector.misreadings import ACTIVEMQ, BROKER_J, OPENMQ
from jmsclient.selector.rewording import reword
from tests.acceptance.providers import SERVERS
from tests.support.brokers.fixtures import started
from tests.support.random_cases import tries
from tests.support.random_selectors import PROPERTIES, random_selector, selected

BROKERS = {"activemq": ACTIVEMQ, "broker-j": BROKER_J, "openmq": OPENMQ}
SEED = 20270109


@pytest.mark.parametrize(
    ("broker", "selector", "expected"),
    [
        ("activemq", " not\ta='x) AND ''NOT b = 1'", "NOT (a = 'x) AND ''NOT b = 1')"),
        ("activemq", "NOT NOT a >= 1 OR NOT b IS NULL", "a >= 1 OR NOT (b IS NULL)"),
        ("activemq", "NOT (a) BETWEEN 1 AND 2 AND b", "NOT (a BETWEEN 1 AND 2) AND b"),
        ("activemq", "1 <> a", "1 <> a AND a IS NOT NULL"),
        ("activemq", "a=b OR c", "(a = b AND a IS NOT NULL AND b IS NOT NULL) OR c"),
        ("activemq", "NOT (c OR a = b) AND a > 0", "NOT c AND NOT (a = b) AND b IS NOT NULL AND a > 0"),
        ("broker-j", "a <> 1 AND a <> 2", "a <> 1 AND a IS NOT NULL AND a <> 2"),
        ("broker-j", "NOT (a > 1 AND b > 1)", "NOT (a > 1) OR NOT (b > 1)"),
        ("broker-j", "(a < 2) <> TRUE", "NOT (a < 2)"),
        ("openmq", "a NOT BETWEEN 1 AND b", "a < 1 OR a > b"),
        ("openmq", "NOT s IN ('y', 'x')", "NOT (s IN ('x', 'y')) AND s IS NOT NULL"),
    ],
)
def test_reworded_text_stays_the_one_that_subscriptions_have_stored(broker, selector, expected):
    assert reword(selector, BROKERS[broker]) == expected


@pytest.mark.parametrize(
    ("brokers", "selector"),
    [
        (BROKERS, "region='EU'  and 1=a AND NOT b AND NOT (c < 1) AND s NOT LIKE 'NOT a = 1' AND JMSPriority<>4"),
        (BROKERS, "a<>'x' AND a IS NOT NULL"),
        (BROKERS, "a IS NULL OR a<>'x'"),
        (BROKERS, "s LIKE 'x%' AND s<>'xy'"),
        (BROKERS, "a<>b AND a IS NOT NULL AND b IS NOT NULL"),
        (BROKERS, "(NOT (a = 'x' OR a IN ('y')) AND a IS NOT NULL) OR b"),
        (BROKERS, "NOT (a IS NULL OR a = 'x')"),
        (["activemq"], "NOT (a = 1) OR a<>'x' OR NOT (b > 1 AND c BETWEEN 1 AND 2)"),
        (["openmq"], "a<>1"),
        *((BROKERS, invalid) for invalid in ("NOT a % 2 = 1", "NOT a = ", "NOT XPATH '//a'", "")),
    ],
)
def test_selector_keeps_its_text_unless_it_is_misread(brokers, selector):
    assert {reword(selector, BROKERS[broker]) for broker in brokers} == {selector}


@pytest.mark.parametrize("broker", BROKERS)
def test_reworded_selector_is_equivalent_and_needs_no_rewording(broker):
    rng = random.Random(SEED)
    for selector in (random_selector(rng) for _ in range(tries(100))):
        reworded = reword(selector, BROKERS[broker])
        assert (selected(reworded), reword(reworded, BROKERS[broker])) == (selected(selector), reworded), selector


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("server", ["artemis", "classic", "broker-j", "openmq"])
def test_broker_selects_what_jms_says(server, tmp_path_factory):
    rng = random.Random(SEED)
    with contextmanager(started)(SERVERS[server], tmp_path_factory) as broker, connect(broker.url) as connection:
        for position, properties in enumerate(PROPERTIES):
            connection.send("q.source", str(position), properties=properties)
        session = connection.create_session()

        def is_misread(selector):
            with session.create_browser("q.source", selector) as browser:
                return [int(message.text) for message in browser] != selected(selector)

        assert list(filter(is_misread, (random_selector(rng) for _ in range(tries(300))))) == []
