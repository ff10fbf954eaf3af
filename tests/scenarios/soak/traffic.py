"""Describes the feeds of the soak run, and one round of their traffic."""

import random
from dataclasses import dataclass

TICKS_PER_SECOND = 4
PACES = ("burst", *["steady"] * 5, *["light"] * 17, "burst", *["steady"] * 6)
"""The pace in each second of a round's traffic. The light traffic outlasts the idle timeout of a Java client's prefetch."""
ERROR_QUEUE = "failed"
WORKER_NAME = "soak"


@dataclass(frozen=True, kw_only=True, slots=True)
class Feed:
    """A queue, whose messages are numbered from 1. `rates` has the messages per second at each pace. An `…_every` of 0 is never."""

    name: str
    rates: dict[str, int]
    persistent_every: int = 0
    failing_every: int = 0
    resent_every: int = 0
    exactly_once: bool = False

    def is_persistent(self, number):
        return _is_multiple(number, self.persistent_every)

    def always_fails(self, number):
        return _is_multiple(number, self.failing_every)

    def copies(self, number):
        return 2 if _is_multiple(number, self.resent_every) else 1

    def count_at(self, tick):
        """Return how many messages to send at this tick of a round. A burst is sent at once, and other traffic evenly."""
        second, part = divmod(tick, TICKS_PER_SECOND)
        rate = self.rates[PACES[second]]
        if PACES[second] == "burst":
            return rate if part == 0 else 0
        return len(range(part, rate, TICKS_PER_SECOND))


PRICES = Feed(name="prices", rates={"light": 1, "steady": 40, "burst": 600}, persistent_every=700)
TELEMETRY = Feed(name="telemetry", rates={"light": 1, "steady": 12, "burst": 200}, failing_every=500)
ORDERS = Feed(
    name="orders",
    rates={"light": 1, "steady": 4, "burst": 40},
    persistent_every=1,
    failing_every=97,
    resent_every=20,
    exactly_once=True,
)
FEEDS = (PRICES, TELEMETRY, ORDERS)


def cut_times(count):
    """Return random seconds of a round at which to cut the connections. The first cut meets a burst."""
    burst = random.choice([second for second, pace in enumerate(PACES) if pace == "burst"])
    return [burst + random.uniform(0.1, 1) if cut == 0 else random.uniform(0, len(PACES) - 2) for cut in range(count)]


def _is_multiple(number, step):
    return step > 0 and number % step == 0
