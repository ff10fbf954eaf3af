"""Builds a covering array with a greedy algorithm: a small set of cases that contains every pair of setting values.

`covering` repeatedly keeps the cases that add the most new combinations. Most bugs need a combination of two settings, and some
need three. That number is the `strength`. The result is deterministic, so that every pytest-xdist worker collects the same tests.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from itertools import combinations
from typing import TypeVar

Row = TypeVar("Row", bound=tuple[object, ...])


def covering(possible: Iterable[Row], strength: int = 2) -> list[Row]:
    """Return a subset of the rows that contains every combination of `strength` values found in `possible`."""
    rows = list(possible)
    random.Random(1).shuffle(rows)  # Adjacent rows are similar, so the greedy search would keep too many of them.
    values: dict[tuple[int, object], int] = {}
    bits: dict[tuple[int, ...], int] = {}
    """The bit number of each combination of values. For speed, a row's combinations are stored as the bits of one integer."""

    def mask_of(row: Row) -> int:
        mask = 0
        numbers = [values.setdefault(cell, len(values)) for cell in enumerate(row)]
        for combination in combinations(numbers, strength):
            mask |= 1 << bits.setdefault(combination, len(bits))
        return mask

    masks = [mask_of(row) for row in rows]
    missing = (1 << len(bits)) - 1
    kept: list[Row] = []
    for min_new in range(max(map(int.bit_count, masks)), 0, -1):
        for row, mask in zip(rows, masks, strict=True):
            if (mask & missing).bit_count() >= min_new:
                kept.append(row)
                missing &= ~mask
    return kept
