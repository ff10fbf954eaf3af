"""Tests that `covering` includes every combination of values."""

from __future__ import annotations

from itertools import combinations

import pytest

from tests.scenarios.semantics.covering import covering
from tests.scenarios.semantics.table import EVERY, Case


@pytest.mark.parametrize("strength", [2, 3])
def test_every_combination_is_met(strength: int) -> None:
    def met(cases: list[Case]) -> set[object]:
        return {one for case in cases for one in combinations(enumerate(case), strength)}

    kept = covering(EVERY, strength)
    assert met(kept) == met(EVERY)
    assert len(kept) < len(EVERY) / 10
