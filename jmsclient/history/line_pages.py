"""Reads the followers at the front of a line together, so that one call to the history then moves the line on by each of them.

A page only saves reads. Each write that it leads to is conditional, and after a refusal the caller reads the line as usual.

Rules: TR-88.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import islice, takewhile

from jmsclient.history import lines
from jmsclient.history.authors import NEXT_IN_LINE
from jmsclient.history.commands import BEHIND, Reply, State
from jmsclient.history.contract import HistoryStore
from jmsclient.history.lines import KeyLine, LinePlace, Member, Task, Ticket
from jmsclient.history.results import ParkedMessage

PAGE_PLACES = 32
PLACES_PER_READ = 128
"""The places that the pages of one read share. Each can bring a small envelope."""
MAX_LINES_PER_READ = PLACES_PER_READ // 2
CLOCK_TOLERANCE = 1.0
"""The seconds by which this host and the store may disagree about a page's age."""


@dataclass
class LinePage:
    """A line's first places, each with its follower's copy. The first follower is released, and the others wait."""

    line: KeyLine
    places: deque[tuple[LinePlace, ParkedMessage]]
    size: int
    """The bytes that the page took in memory when it was read."""

    @property
    def head(self) -> ParkedMessage:
        return self.places[0][1]


def read_pages(history: HistoryStore, trigger: str, key_lines: Sequence[KeyLine]) -> dict[str, LinePage]:
    """Return the pages by line id, in three calls. Only a line whose first message is a released follower gets one."""
    places = _read_places(history, trigger, key_lines[:MAX_LINES_PER_READ])
    members = [place.member for each in places.values() for place in each if place.member]
    copies = {(copy.id, copy.source): copy for copy in history.list_parked_among(trigger, members)} if members else {}
    pages = {line.id: _page_of(line, each, copies) for line, each in places.items()}
    return {id_: page for id_, page in pages.items() if page.places}


def pass_on(trigger: str, page: LinePage) -> Task[bool]:
    """Drop the page's head, which must be completed, and release the next follower. Return whether that is the page's head now."""
    finished, _ = page.places.popleft()
    if not page.places:
        page.line, _ = yield from lines.drop(trigger, page.line, [finished], [])
        return False
    place, copy = page.places[0]
    now = time.time()
    page_age = max(0.0, now - copy.read_at)
    release = lines.release(trigger, (copy.id, copy.source), copy.attempt)
    page.line, [reply] = yield from lines.drop(trigger, page.line, [finished], [release])
    page.places[0] = place, replace(copy, decision="new", decided_by=NEXT_IN_LINE, age=copy.age + page_age, read_at=now)
    is_first = (page.line.name, page.line.first) == (place.ticket.name, place.ticket.number)
    return is_first and _is_released_unchanged(reply, copy, page_age)


def _is_released_unchanged(reply: Reply, copy: ParkedMessage, page_age: float) -> bool:
    """Return whether a follower is released, and still has this copy. The claim of a new message may have released it first."""
    entry = reply.entry
    if entry is None or entry.updated < page_age - CLOCK_TOLERANCE:
        return False
    return reply.done or (entry.state, entry.attempt, entry.decided_by) == (State.IN_DOUBT, copy.attempt, NEXT_IN_LINE)


def _read_places(history: HistoryStore, trigger: str, key_lines: Sequence[KeyLine]) -> dict[KeyLine, list[LinePlace]]:
    """Return each line's first places with their tickets, up to a place that is void."""
    ids = {line: lines.place_ids(line, min(PAGE_PLACES, PLACES_PER_READ // len(key_lines))) for line in key_lines}
    keys = [(id_, lines.KIND) for each in ids.values() for id_ in each]
    records = history.lookup_many(trigger, keys) if keys else []
    members = list(map(lines.member_in, records))
    tickets = iter(history.lookup_many(trigger, [lines.ticket_key(member) for member in members if member]) if any(members) else ())
    places = (
        LinePlace(id_, record, member, ticket=Ticket.of(next(tickets))) if member else LinePlace(id_)
        for (id_, _), record, member in zip(keys, records, members, strict=True)
    )
    by_line = {line: list(islice(places, len(each))) for line, each in ids.items()}
    return {line: list(takewhile(lambda place: place.has_ticket, each)) for line, each in by_line.items()}


def _page_of(line: KeyLine, places: Sequence[LinePlace], copies: dict[Member, ParkedMessage]) -> LinePage:
    """Return the places up to the first whose message has run, or that has been decided elsewhere."""
    page = LinePage(line, deque(), 0)
    for place in places:
        copy = copies.get(place.member) if place.member else None
        author = None if page.places else NEXT_IN_LINE
        if copy is None or (copy.reason, copy.attempt, copy.decided_by if copy.decision else None) != (BEHIND, 0, author):
            break
        page.places.append((place, copy))
        page.size += lines.PLACE_BYTES + len(copy.envelope)
    return page
