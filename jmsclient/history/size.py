"""The space that a history takes, and the space that its current rate leads to."""

from __future__ import annotations

from dataclasses import dataclass

LONG_LIVED = 365 * 86400
"""The life in seconds from which a record is left out of projections, because its message is unfinished and will shorten it."""
RATE_WINDOW = 60.0
"""The seconds over which the current rate is averaged."""


@dataclass(frozen=True, kw_only=True, slots=True)
class HistorySize:
    """The result of `DocumentHistory.size`. All figures are estimates for one namespace."""

    ids: int = 0
    bytes: int = 0
    """The space that the ids take now, on disk or in the server's memory."""
    ids_per_second: float = 0.0
    """The rate of completions in the last minute."""
    projected_bytes: int = 0
    """The space that the history takes once this rate has lasted for `history_ttl`."""


def rate_window(oldest: float) -> float:
    """Return the seconds by which to divide the recent completions. `oldest` is the age of the history's oldest completion."""
    return min(max(oldest, 1.0), RATE_WINDOW)


def format_bytes(count: float) -> str:
    """Return a size such as `512 B` or `28.6 GB`."""
    for unit, factor in (("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if count >= factor:
            return f"{count / factor:.1f} {unit}"
    return f"{count:.0f} B"
