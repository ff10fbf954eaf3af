"""Decides whether a soak run has accounted for every message, and whether its worker keeps growing."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise

from tests.scenarios.soak.traffic import Feed

MAX_LOSS_PER_CUT = 1000
"""The size of a read-ahead buffer, which limits the non-persistent messages that a cut can lose."""
MIN_SAMPLES = 4
TOLERANCES = {"objects": 500, "blocks": 3000, "threads": 5, "descriptors": 1, "kB of Java heap": 800}
"""How much each size may rise from one quarter of a run to the next. Two such rises exceed the spread of a healthy worker."""


@dataclass(kw_only=True, slots=True)
class Ledger:
    """How many messages a feed has sent, and the numbers that were found in each place. `left` is the feed's own queue."""

    feed: Feed
    sent: int = 0
    runs: Counter[int] = field(default_factory=Counter)
    dead_lettered: set[int] = field(default_factory=set)
    parked: set[int] = field(default_factory=set)
    left: set[int] = field(default_factory=set)


def outcomes(ledger):
    """Return the numbers of the sent messages by outcome. A message counts only for the first outcome that applies to it."""
    places = {"ran": ledger.runs, "dead-lettered": ledger.dead_lettered, "parked": ledger.parked, "left": ledger.left}
    remaining = set(range(1, ledger.sent + 1))
    result = {}
    for outcome, numbers in places.items():
        result[outcome] = remaining.intersection(numbers)
        remaining -= result[outcome]
    return result | {"lost": remaining}


def repeats(ledger):
    return {number for number, count in ledger.runs.items() if count > 1}


def message_faults(ledger, cuts):
    """Describe each promise that the feed has broken in a run with this many cuts."""
    feed = ledger.feed
    found = outcomes(ledger)
    lost_persistent = set(filter(feed.is_persistent, found["lost"]))
    faults = {"persistent messages lost": lost_persistent, "messages left on the queue by an idle worker": ledger.left}
    if len(lost_others := found["lost"] - lost_persistent) > cuts * MAX_LOSS_PER_CUT:
        faults[f"more non-persistent messages lost than {cuts} cuts explain"] = lost_others
    if feed.exactly_once:
        set_aside = found["dead-lettered"] | found["parked"]
        faults["messages run twice"] = repeats(ledger)
        faults["good messages parked or dead-lettered"] = {number for number in set_aside if not feed.always_fails(number)}
    return [
        f"{feed.name}: {fault}: {len(numbers):,}, such as {sorted(numbers)[:5]}" for fault, numbers in faults.items() if numbers
    ]


def growth_faults(samples):
    """Describe each size that keeps growing. `samples` has the sizes after each of at least MIN_SAMPLES rounds.

    A size must rise twice, because a pool or a cache that fills up rises only once.
    """
    faults = []
    for name in samples[0]:
        floors = _floors([sample[name] for sample in samples])
        if all(later - earlier > TOLERANCES[name] for earlier, later in pairwise(floors)):
            faults.append(f"the worker keeps growing: {', then '.join(f'{floor:,}' for floor in floors)} {name}")
    return faults


def _floors(values):
    """Return the lowest value of each quarter, which a passing peak does not raise. Leave out the first quarter as warm-up."""
    ends = [len(values) * quarter // 4 for quarter in (1, 2, 3, 4)]
    return [min(values[start:end]) for start, end in pairwise(ends)]
