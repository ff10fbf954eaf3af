"""Counts the parked messages by what they wait for, and reads only the oldest ones to do so (OP-9, TR-88).

Beyond those, a line's length gives the number of its followers, and the head of a long line is looked up.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice

from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.parked_status import ParkedStatus, list_untaken, status_of
from jmsclient.history.results import ParkedMessage
from jmsclient.operations.console.text import Json, pluralize, short_name
from jmsclient.operations.prospects import Prospect, ProspectReader

MAX_READ = 200
"""The number of messages that are read from each history."""
MAX_HEADS = 20
KINDS = {
    "needing_person": ("needs a person", "need a person"),
    "unread": ("may need a person", "may need a person"),
    "rerunning": ("runs again by itself", "run again by themselves"),
    "untaken": ("is decided and waits for a worker", "are decided and wait for a worker"),
    "followers": ("waits in line", "wait in line"),
}
"""The kinds of parked messages that are counted apart, with the words that follow a count of one and of several."""


@dataclass(slots=True)
class ParkedCensus:
    """The undecided messages of some histories. `in_doubt` counts all except the `followers`, and is an estimate unless `exact`."""

    in_doubt: int = 0
    exact: bool = True
    followers: int = 0
    needing_person: int = 0
    rerunning: int = 0
    unread: int = 0
    """The messages that may need a person too."""
    oldest: float = 0.0
    """The seconds for which a message has waited for a person."""
    read_followers: list[tuple[ParkedMessage, Prospect]] = field(default_factory=list)
    late_heads: list[tuple[DocumentHistory, ParkedMessage]] = field(default_factory=list)
    """The heads that the history lists behind the messages that were read, because a rerun has parked them again."""
    untaken: list[tuple[DocumentHistory, ParkedMessage]] = field(default_factory=list)
    """The decided messages that no worker has taken. They count as `in_doubt`."""
    by_trigger: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """Each trigger's number of messages of the `KINDS`."""

    def rows(self) -> list[Json]:
        """Return the counts of each trigger that has parked messages, and a phrase for each count."""
        return [
            {"key": trigger, "name": short_name(trigger)}
            | {kind: counts[kind] for kind in KINDS}
            | {"phrases": [pluralize(counts[kind], *words) for kind, words in KINDS.items() if counts[kind]]}
            for trigger, counts in sorted(self.by_trigger.items())
            if counts.total()
        ]


def take_census(histories: Iterable[DocumentHistory], triggers: Collection[str] = ()) -> ParkedCensus:
    """Count the undecided and the untaken messages of these histories. Raises HistoryUnavailableError.

    For `triggers`, `by_trigger` also counts the messages that are too new to be read.
    """
    census = ParkedCensus()
    for history in histories:
        if (count := history.count_parked()).messages:
            census.exact &= count.exact
            _add_history(census, history, count.messages, triggers)
        census.untaken += [(history, parked) for parked in list_untaken(history, limit=MAX_READ)]
    census.in_doubt += len(census.untaken)
    for _, parked in census.untaken:
        census.by_trigger[parked.trigger]["untaken"] += 1
    return census


def _add_history(census: ParkedCensus, history: DocumentHistory, total: int, triggers: Collection[str]) -> None:
    reader = ProspectReader(history)
    read = list(reader.of_each(islice(history.list_parked(page_size=MAX_READ), MAX_READ)))
    followers = [(parked, prospect) for parked, prospect in read if prospect.waits_for == "head"]
    others = [(parked, prospect) for parked, prospect in read if prospect.waits_for != "head"]
    census.read_followers += followers
    follower_counts, unread = Counter(parked.trigger for parked, _ in followers), 0
    if len(read) == MAX_READ:
        heads = _late_heads(history, followers, others)
        census.late_heads += [(history, head) for head in heads]
        others += reader.of_each(heads)
        follower_counts |= _followers_in_lines(followers)
        unread = max(0, total - follower_counts.total() - len(others))

    ages = [parked.age for parked, prospect in others if prospect.waits_for == "person"]
    census.in_doubt += len(others) + unread
    census.followers += follower_counts.total()
    census.needing_person += len(ages)
    census.rerunning += len(others) - len(ages)
    census.oldest = max([census.oldest, *ages])
    is_unread_uncertain = bool(unread and (followers or reader.has_reruns))
    if is_unread_uncertain:
        census.unread += unread
    else:
        census.needing_person += unread

    for parked, prospect in others:
        census.by_trigger[parked.trigger]["needing_person" if prospect.waits_for == "person" else "rerunning"] += 1
    for trigger, count in follower_counts.items():
        census.by_trigger[trigger]["followers"] += count
    if unread and triggers:
        counted = follower_counts + Counter(parked.trigger for parked, _ in others)
        for trigger in {*triggers, *counted}:
            newer = max(0, history.count_parked(trigger).messages - counted[trigger])
            census.by_trigger[trigger]["unread" if is_unread_uncertain else "needing_person"] += newer


def _followers_in_lines(followers: list[tuple[ParkedMessage, Prospect]]) -> Counter[str]:
    """Return each trigger's number of followers, from the lengths of the lines in which these followers wait."""
    lengths = {(parked.trigger, each.front.line.id): each.front.line.length for parked, each in followers if each.front}
    counts: Counter[str] = Counter()
    for (trigger, _), length in lengths.items():
        counts[trigger] += length - 1
    return counts


def _late_heads(
    history: DocumentHistory, followers: list[tuple[ParkedMessage, Prospect]], others: list[tuple[ParkedMessage, Prospect]]
) -> list[ParkedMessage]:
    """Look up the undecided heads of these followers that are not among the other messages."""
    known = {(parked.trigger, parked.id, parked.source) for parked, _ in (*followers, *others)}
    heads = dict.fromkeys((parked.trigger, *prospect.head) for parked, prospect in followers if prospect.head)
    missing = islice((head for head in heads if head not in known), MAX_HEADS)
    found = (parked for trigger, id_, source in missing for parked in history.find_parked(id_, trigger, source=source))
    return [parked for parked in found if status_of(parked) in (ParkedStatus.UNDECIDED, ParkedStatus.BEHIND)]
