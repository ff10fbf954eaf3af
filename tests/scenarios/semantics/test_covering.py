"""Tests that `covering` includes every combination of values."""

from __future__ import annotations

from itertools import combinations

import pytest

from tests.scenarios.semantics.cases import ALL_CASES, Case
from tests.scenarios.semantics.covering import covering

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("strength", [2, 3])
def test_covering_subset_includes_every_combination_of_values(strength: int) -> None:
    def combinations_in(cases: list[Case]) -> set[object]:
        return {combination for case in cases for combination in combinations(enumerate(case), strength)}

    kept = covering(ALL_CASES, strength)
    assert combinations_in(kept) == combinations_in(ALL_CASES)
    assert len(kept) < len(ALL_CASES) / 10
