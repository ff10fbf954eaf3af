"""A trigger's counters. Only its pipeline writes them; any thread may read them.

Rules: TR-65.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, fields


@dataclass(slots=True)
class Counters:
    """One lane's counters. The attributes count from the start and never decrease. Times are in seconds."""

    new: int = 0
    duplicate: int = 0
    in_doubt: int = 0
    in_progress: int = 0
    abandoned: int = 0
    retrying: int = 0
    lease_lost: int = 0
    id_reused: int = 0
    no_id: int = 0
    parked: int = 0
    decided: int = 0
    completed: int = 0
    failed: int = 0
    dead_lettered: int = 0
    resolver_calls: int = 0
    resolver_errors: int = 0
    resolver_time: float = 0.0
    resolver_new: int = 0
    resolver_duplicate: int = 0
    resolver_in_doubt: int = 0
    store_errors: int = 0
    store_time: float = 0.0
    _at_reset: dict[str, float] = field(default_factory=dict, repr=False)

    def since_start(self) -> dict[str, float]:
        """Return all counters since the start, ignoring resets."""
        return {name: getattr(self, name) for name in NAMES}

    def as_dict(self) -> dict[str, float]:
        """Return all counters since the last reset."""
        at_reset = self._at_reset
        return {name: getattr(self, name) - at_reset.get(name, 0) for name in NAMES}

    def reset(self) -> dict[str, float]:
        """Restart the counts of `as_dict` from zero, and return their previous values.

        The attributes are not changed, because only the pipeline may write them. A concurrent increment is therefore not lost.
        """
        current = self.since_start()
        previous, self._at_reset = self._at_reset, current
        return {name: value - previous.get(name, 0) for name, value in current.items()}


NAMES = tuple(counter.name for counter in fields(Counters) if not counter.name.startswith("_"))


def total(parts: Sequence[dict[str, float]]) -> dict[str, float]:
    """Return the sums of several lanes' counters."""
    return {name: sum(part[name] for part in parts) for name in NAMES}
