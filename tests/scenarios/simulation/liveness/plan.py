"""Draws a liveness schedule's deployment and its incidents.

The plan has a random generator of its own, so a seed gives the same plan on every commit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace
from typing import Any

HOUR = 3600.0
CONDITIONS = {
    "hosts": ("A", "AB"),
    "client": ("amqp", "amqp with a hold limit", "java", "java"),
    "delivery_limit": (10,),
    "history_bytes": (None, None, 4 << 20, 12 << 20),
    "latency": (0.002, 0.002, 0.02, 0.1),
    "switching": (0.0, 0.0, 0.02),
    "concurrency": (1, 4, 8, 8, 8),
    "is_async": (False, False, False, True),
    "sends": (False, True),
    "after": (10.0, 10.0, 60.0, 600.0),
    "call_seconds": (0.02, 0.1, 0.5),
    "load": (0.3, 0.6, 0.8),
    "customers": (3, 30),
    "long_share": (0.0, 0.1),
    "patience": (4, 12),
    "max_backlog": (40, 100, 250),
    "asks_for_order": (False, False, True),
}
"""The choices for each condition.

`latency` is the longest network delay, and 0.1 lets the history limit a key's pace. With a `concurrency` of 1, the trigger is
serial and has one customer. `load` is the busy customer's share of its capacity, and `customers` is the number of the others.
`long_share` of their orders have many steps. `patience` and `max_backlog` limit the traffic while it is thinned out.
Without `asks_for_order`, a single host keeps each key's order by itself, and holds no election. Two hosts need one, and
a serial trigger has a line only if it asks for the order.
"""

OUTAGES = (
    *("one_error", "one_error", "errors", "hangs", "refusals", "flaky"),
    *("no_history", "no_history", "no_broker", "slow_host", "none"),
)
DURATIONS = ((2.0, 30.0), (30.0, 600.0), (HOUR / 3, HOUR), (2 * HOUR, 4 * HOUR))
BRIEF_OUTAGES = {"none": 60.0, "slow_host": 120.0}
"""The longest durations of the outages that would only cost processor time if they lasted longer."""
DISRUPTIONS = ("restart", "deploy", "kill", "cut", "cut")
START_STALLS = (None, "open session", "count consumers", "open receiver")
"""The broker requests of a start. The first host may stall at one of them, as on a page fault or in a throttled container."""
MIN_SPACING = 120.0
"""The seconds between the disruptions of a long series. A faster series is a crash loop, which the delivery limit is to end."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Disruption:
    """A brief fault, `at` seconds after its incident has begun. `host` may be "active", which stands for the consuming replica."""

    kind: str
    at: float
    host: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Incident:
    """An outage with disruptions. It begins `orders_before` orders of the busy customer after the start or the previous incident.

    With `awaits_recovery`, the count begins once that customer is served again, so that the incident hits a moving line.
    """

    outage: str
    seconds: float
    disruptions: tuple[Disruption, ...]
    orders_before: int
    awaits_recovery: bool

    def __str__(self) -> str:
        kinds = [disruption.kind for disruption in self.disruptions]
        counts = "".join(f", {kinds.count(kind)} {kind}" for kind in dict.fromkeys(kinds))
        return f"{self.outage} for {self.seconds:.0f} s{counts}"


class Plan(SimpleNamespace):
    """A value for each of the `CONDITIONS`, the `incidents`, and the manner of the first start. `fixed` replaces conditions."""

    def __init__(self, seed: int, fixed: Mapping[str, Any]) -> None:
        random = Random(f"plan {seed}")
        super().__init__(**{name: random.choice(choices) for name, choices in CONDITIONS.items()} | dict(fixed))
        self.asks_for_order |= len(self.hosts) > 1 or self.concurrency == 1
        self.slow_starters = random.choice(("", "", "A", "AB"))
        self.start_stall = random.choice(START_STALLS)
        self.start_gap = random.uniform(0, random.choice((0.3, 2.0)))
        self.incidents = [_draw_incident(random, self.hosts) for _ in range(random.choice((1, 2)))]

    def __str__(self) -> str:
        conditions = " ".join(f"{name}={getattr(self, name)!r}" for name in CONDITIONS)
        return f"{'; then '.join(map(str, self.incidents))} | {conditions}"


def _draw_incident(random: Random, hosts: str) -> Incident:
    outage = random.choice(OUTAGES)
    seconds = min(random.uniform(*random.choice(DURATIONS)), BRIEF_OUTAGES.get(outage, 24 * HOUR))
    count = min(random.choice((0, 1, 2, 12, 16, 24)), max(2, int(seconds / MIN_SPACING)))
    kinds = random.sample(DISRUPTIONS, random.randint(1, 2))
    disruptions = tuple(
        Disruption(
            kind=random.choice(kinds),
            at=seconds * (number + random.random() ** 3 / 2) / count,
            host=random.choice(("active", "active", random.choice(hosts))),
        )
        for number in range(count)
    )
    return Incident(
        outage=outage,
        seconds=seconds,
        disruptions=disruptions,
        orders_before=random.randint(0, 20),
        awaits_recovery=random.random() < 0.5,
    )
