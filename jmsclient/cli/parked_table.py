"""Prints parked messages as tables, with what each one waits for (TR-34, TR-88)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import chain
from typing import TYPE_CHECKING

from jmsclient.cli.output import echo, print_table
from jmsclient.cli.suggestions import suggest
from jmsclient.destination import with_display_names
from jmsclient.history.parked_status import ParkedStatus, status_of
from jmsclient.operations.prospects import Prospect

if TYPE_CHECKING:
    from jmsclient.history.results import ParkedMessage

MAX_FOLLOWER_ROWS = 10
"""The number of followers, and of their heads, that are listed beside other messages. More would bury those."""
display_trigger = lru_cache(with_display_names)
Listed = tuple["ParkedMessage", Prospect]


def print_listing(listed: Iterable[Listed], *, decided: bool, only_followers: bool) -> bool:
    """Print the messages, then the first followers, and count the kinds on stderr. Return False if there are no messages."""
    kinds: Counter[str | None] = Counter()
    followers = _Followers()

    def without_followers() -> Iterator[Listed]:
        for message, prospect in listed:
            kinds[prospect.waits_for] += 1
            if status_of(message) is ParkedStatus.BEHIND and not only_followers:
                followers.add(message, prospect)
            else:
                yield message, prospect

    print_parked(without_followers(), decided=decided)
    followers.show()
    if kinds["rerun"] or kinds["head"]:
        counts = f"need a person: {kinds['person']:,}; run again by themselves: {kinds['rerun']:,}"
        echo(f"{counts}; wait behind another message: {kinds['head']:,}", err=True)
    return bool(kinds)


def print_parked(listed: Iterable[Listed], *, decided: bool) -> None:
    """Print a table of the messages, unless there are none."""
    columns = ("trigger", "id", "reason", "count", "age", "copies", *(("decision", "by", "decided") if decided else ()), "next")
    rows = (_cells(message, prospect, decided) for message, prospect in listed)
    if (first := next(rows, None)) is not None:
        print_table(columns, chain([first], rows))


def _cells(message: ParkedMessage, prospect: Prospect, decided: bool) -> list[str]:
    trigger = display_trigger(message.trigger)
    count = str(message.delivery_count) if message.delivery_count >= 0 else ""
    cells = [trigger, message.id, message.reason, count, f"{message.age:.0f} s", str(message.copies)]
    if decided:
        cells += [message.decision, message.decided_by or "", f"{message.decided:.0f} s"] if message.decision else [""] * 3
    clauses = [prospect.text, prospect.lookup_answer and f"its lookup {prospect.lookup_answer}"]
    return [*cells, "; ".join(filter(None, clauses))]


class _Followers:
    """The first followers of a listing, and the number of all by trigger and head."""

    def __init__(self) -> None:
        self._first: list[Listed] = []
        self._counts: Counter[tuple[str, str]] = Counter()

    def add(self, message: ParkedMessage, prospect: Prospect) -> None:
        self._counts[message.trigger, prospect.head[0] if prospect.head else ""] += 1
        if len(self._first) < MAX_FOLLOWER_ROWS:
            self._first.append((message, prospect))

    def show(self) -> None:
        if not self._first:
            return
        echo("", "These messages have not run, and need no decision:")
        print_parked(self._first, decided=False)
        if more := self._counts.total() - len(self._first):
            echo(f"and {more:,} more; see: {suggest('in-doubt list --reason behind', 'history', 'namespace')}")
            longest = self._counts.most_common(MAX_FOLLOWER_ROWS)
            echo(*(f"{count:,} wait behind {display_trigger(trigger)} {head}" for (trigger, head), count in longest if head))
