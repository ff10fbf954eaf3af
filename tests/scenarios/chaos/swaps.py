"""Finds the orders that overtook another of their group, and recognises the one case that the manual allows."""

from itertools import pairwise
from typing import NamedTuple

from tests.scenarios.chaos.java_program import GROUPS

DISCONNECT_SECONDS = 2.0
"""The most that may lie between the start of an order from a breaking connection, and the worker's notice of that break."""


class OrderRecord(NamedTuple):
    """The time at which a process sent, ran or read an order."""

    number: int
    at: float
    process: int


def find_swaps(numbers):
    """Return the pairs of an overtaking order and the overtaken order of the same group."""
    groups = ([number for number in numbers if number % GROUPS == group] for group in range(GROUPS))
    return [(first, second) for group in groups for first, second in pairwise(group) if second < first]


def is_reassignment(swap, runs, disconnects):
    """Return whether the broker gave the overtaking order to a second worker while it was closing its connections.

    That worker cannot know of the earlier order (docs/operations/out-of-order.md). After a reconnect, it gets that order first.
    """
    last_runs = {run.number: run for run in runs}  # a rollback has undone the earlier runs
    overtaking, overtaken = (last_runs[number] for number in swap)
    return overtaking.process != overtaken.process and any(
        disconnect.process == overtaking.process and abs(disconnect.at - overtaking.at) <= DISCONNECT_SECONDS
        for disconnect in disconnects
    )
