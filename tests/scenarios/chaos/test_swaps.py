"""Which swapped orders fail a scene."""

import pytest

from tests.scenarios.chaos.swaps import OrderRecord, find_swaps, is_reassignment


def test_only_orders_of_one_group_can_swap():
    assert find_swaps([131, 130, 138, 135, 134, 142, 142]) == [(138, 134)]


@pytest.mark.parametrize(
    ("overtaking_runs", "expected"),
    [
        pytest.param([(50.0, 2)], True, id="second worker, as its connection breaks"),
        pytest.param([(50.0, 1)], False, id="same worker"),
        pytest.param([(55.0, 2)], False, id="after the reconnect"),
        pytest.param([(50.0, 3)], False, id="worker that stays connected"),
        pytest.param([(50.0, 2), (55.0, 2)], False, id="repeated after a rollback"),
    ],
)
def test_reassignment_takes_two_workers_and_a_breaking_connection(overtaking_runs, expected):
    runs = [OrderRecord(134, 49.8, 1), *(OrderRecord(138, at, worker) for at, worker in overtaking_runs)]
    disconnects = [OrderRecord(0, 50.1, worker) for worker in (1, 2)]
    assert is_reassignment((138, 134), runs, disconnects) == expected
