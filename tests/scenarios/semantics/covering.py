"""Few cases in which every pair of settings meets: a covering array, found greedily.

Of all possible cases, `covering` keeps those that have the most combinations which no kept one has yet. Most faults show where two
settings meet, some where three do: that number is `strength`. The answer is the same in every process, so that pytest-xdist finds
the same tests everywhere.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from itertools import combinations
from typing import TypeVar

Row = TypeVar("Row", bound=tuple[object, ...])


def covering(possible: Iterable[Row], strength: int = 2) -> list[Row]:
    """Some of the `possible` rows, which together have every combination of `strength` values that any of them has."""
    rows = list(possible)
    random.Random(1).shuffle(rows)  # neighbours are alike, and would be kept together
    values: dict[tuple[int, object], int] = {}
    bits: dict[tuple[int, ...], int] = {}
    """A number for each value of a column, and for each combination of them. The combinations of a row are the bits of one number,
    which is what makes this fast."""

    def combined(row: Row) -> int:
        found = 0
        numbers = [values.setdefault(cell, len(values)) for cell in enumerate(row)]
        for combination in combinations(numbers, strength):
            found |= 1 << bits.setdefault(combination, len(bits))
        return found

    masks = [combined(row) for row in rows]
    missing = (1 << len(bits)) - 1
    kept: list[Row] = []
    for least in range(max(map(int.bit_count, masks)), 0, -1):
        for row, mask in zip(rows, masks, strict=True):
            if (mask & missing).bit_count() >= least:
                kept.append(row)
                missing &= ~mask
    return kept
