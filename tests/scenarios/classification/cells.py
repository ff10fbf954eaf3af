"""Builds the table: every combination of the `CROSSED` dimensions, with the default settings and with random ones."""

from __future__ import annotations

import random
from functools import cache
from itertools import product
from typing import get_args, get_type_hints

from tests.scenarios.classification.specification import Cell
from tests.scenarios.semantics.covering import covering

VALUES = {name: get_args(annotation) for name, annotation in get_type_hints(Cell).items()}
CROSSED = ("history", "entry", "body", "delivery_count", "resolver", "in_doubt")
PAIRED = tuple(name for name in VALUES if name not in CROSSED)
VARIATIONS = 1
"""The number of random settings per combination. A test checks that they contain every pair of values."""


def is_possible(cell: Cell) -> bool:
    """Return whether the situation can exist, and a worker accepts its settings."""
    needs_durable_history = cell.in_doubt == "park" or cell.entry == "parked" or cell.form == "shared_transaction"
    conflicts = (
        needs_durable_history and not cell.is_durable,
        cell.history == "none" and cell.entry != "none",
        cell.entry == "none" and cell.body == "other",
        cell.resolver == "none" and cell.history_unavailable == "resolver",
        cell.resolver == "none" and cell.history == "none" and cell.key == "id_from",
        cell.on_duplicate and (cell.history == "none" or cell.form == "batch"),
    )
    return not any(conflicts)


@cache
def all_cells() -> list[Cell]:
    generator = random.Random(1)
    crossed = (Cell(**dict(zip(CROSSED, values, strict=True))) for values in product(*(VALUES[name] for name in CROSSED)))
    cells = []
    for cell in filter(is_possible, crossed):
        cells += [cell, *(_vary(cell, generator) for _ in range(VARIATIONS))]
    return cells


def sample(size: int) -> list[Cell]:
    """Return the same random cells at every call."""
    return random.Random(1).sample(all_cells(), size)


@cache
def pairwise_sample() -> list[Cell]:
    """Return a few cells that contain each pair of values of a large sample."""
    return covering(sample(3000))


def _vary(cell: Cell, generator: random.Random) -> Cell:
    while True:
        varied = cell._replace(**{name: generator.choice(VALUES[name]) for name in PAIRED})
        if is_possible(varied):
            return varied
