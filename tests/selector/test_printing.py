"""A selector's tree is printed as one text that selects the same messages."""

import random

import pytest

from jmsclient.selector.printing import canonical_selector
from tests.support.random_cases import tries
from tests.support.random_selectors import random_selector, selected


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        (None, ""),
        (" ", ""),
        (" ((region='E U')) and\n a>=0x10L ", "region = 'E U' AND a >= 16"),
        ("not a=1 or not f and b is not null", "NOT (a = 1) OR (NOT f AND b IS NOT NULL)"),
        ("s not in ('b','it''s','a') or s like 'a!%' escape '!'", "s NOT IN ('a', 'b', 'it''s') OR s LIKE 'a!%' ESCAPE '!'"),
        ("a-(b-1)*-c not between - -1 and -(-2e30)", "a - ((b - 1) * -c) NOT BETWEEN 1 AND -(-2E+30)"),
        ("(a<1)=true", "(a < 1) = TRUE"),
    ],
)
def test_selector_has_one_spelling(selector, expected):
    assert canonical_selector(selector) == canonical_selector(expected) == expected


def test_printed_selector_selects_the_same_messages():
    rng = random.Random(1)
    for selector in (random_selector(rng) for _ in range(tries(200))):
        printed = canonical_selector(selector)
        assert (selected(printed), canonical_selector(printed)) == (selected(selector), printed), selector
