"""Divides the history's count of a trigger's undecided messages by what they wait for, without reading any (TR-88).

The outlooks come from the trigger's `RerunWatch`, so they can be a few polls older than the count.
"""

from __future__ import annotations

from typing import NamedTuple

from jmsclient.trigger.reruns.watch import Findings, RerunWatch


class ParkedCounts(NamedTuple):
    """A trigger's undecided messages. `in_doubt` includes those that need a person, also during a rerun, and no followers."""

    in_doubt: int
    needing_person: int
    followers: int


def parked_counts(total: int, watch: RerunWatch | None) -> ParkedCounts | None:
    """Divide `total`, or return None until the watch has listed all messages. Without a watch, each of them needs a person."""
    if watch is None or not (total or watch.stalled):
        return ParkedCounts(total, total, 0)
    watch.note_total(total)
    if (found := watch.findings()) is None:
        return None
    in_doubt = total - _followers(total, found)
    needing_person = in_doubt - found.awaiting_rerun if found.has_forgotten else found.needing_person
    needing_person = max(0, min(in_doubt, needing_person)) + watch.stalled
    return ParkedCounts(max(in_doubt, needing_person), needing_person, total - in_doubt)


def _followers(total: int, found: Findings) -> int:
    """Return the number of followers. While there are lines, the messages that the watch has not examined count as followers."""
    if not found.followers or found.has_forgotten:
        return min(total, found.followers)
    heads = min(found.lines, total - found.followers)  # a head that was just parked again is not examined yet
    return max(0, total - max(heads, found.needing_person + found.awaiting_rerun))
