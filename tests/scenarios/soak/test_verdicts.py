"""The soak run's verdicts on messages and on growth."""

from collections import Counter

import pytest

from tests.scenarios.soak.traffic import ORDERS, PRICES
from tests.scenarios.soak.verdicts import MIN_SAMPLES, TOLERANCES, Ledger, growth_faults, message_faults, outcomes


def ledger_of(feed, *, not_run=(), repeated=(), **places):
    runs = Counter(set(range(1, 2001)) - set(not_run)) + Counter(repeated)
    return Ledger(feed=feed, sent=2000, runs=runs, **places)


def test_each_message_has_one_outcome():
    ledger = Ledger(feed=PRICES, sent=5, runs=Counter([1, 1]), dead_lettered={1, 2}, parked={2, 3}, left={3, 4})
    assert outcomes(ledger) == {"ran": {1}, "dead-lettered": {2}, "parked": {3}, "left": {4}, "lost": {5}}


@pytest.mark.parametrize(
    ("feed", "events"),
    [
        (ORDERS, {}),
        (ORDERS, {"not_run": [97], "dead_lettered": {97}}),
        (PRICES, {"not_run": [5]}),
        (PRICES, {"not_run": [5], "parked": {5}}),
        (PRICES, {"repeated": [5, 700]}),
    ],
)
def test_documented_outcomes_pass(feed, events):
    assert message_faults(ledger_of(feed, **events), cuts=1) == []


@pytest.mark.parametrize(
    ("feed", "events", "cuts", "expected"),
    [
        (ORDERS, {"not_run": [1, 97, 2000]}, 1, "orders: persistent messages lost: 3, such as [1, 97, 2000]"),
        (PRICES, {"not_run": [699, 700]}, 1, "prices: persistent messages lost: 1, such as [700]"),
        (ORDERS, {"repeated": [20]}, 1, "run twice: 1, such as [20]"),
        (ORDERS, {"not_run": [5, 6], "parked": {5}, "dead_lettered": {6}}, 1, "parked or dead-lettered: 2"),
        (PRICES, {"not_run": [5], "left": {5}}, 1, "left on the queue"),
        (PRICES, {"not_run": [5]}, 0, "lost than 0 cuts explain: 1,"),
        (PRICES, {"not_run": [2, *range(1, 2000, 2)]}, 1, "explain: 1,001,"),
    ],
)
def test_broken_promise_fails(feed, events, cuts, expected):
    (fault,) = message_faults(ledger_of(feed, **events), cuts)
    assert expected in fault


@pytest.mark.parametrize(
    ("objects_at", "grows"),
    [
        pytest.param(lambda minute: 0, False, id="constant"),
        pytest.param(lambda minute: 9000 * min(minute, 5), False, id="warm-up"),
        pytest.param(lambda minute: 1000 * min(minute, 15), False, id="bounded cache"),
        pytest.param(lambda minute: 9000 * (minute > 20), False, id="one late step"),
        pytest.param(lambda minute: 1000 * minute * (minute % 3), False, id="rising peaks"),
        pytest.param(lambda minute: 100 * minute, True, id="slow leak"),
        pytest.param(lambda minute: 1000 * (minute // 6), True, id="leak in steps"),
        pytest.param(lambda minute: 200 * minute + 9000 * (minute % 2), True, id="leak under peaks"),
    ],
)
def test_only_lasting_growth_fails(objects_at, grows):
    assert bool(growth_faults([{"objects": 70_000 + objects_at(minute)} for minute in range(30)])) == grows


@pytest.mark.parametrize("name", TOLERANCES)
def test_shortest_judged_run_names_the_size_that_grows(name):
    samples = [dict.fromkeys(TOLERANCES, 50) | {name: 10_000 * minute} for minute in range(MIN_SAMPLES)]
    assert growth_faults(samples) == [f"the worker keeps growing: 10,000, then 20,000, then 30,000 {name}"]
