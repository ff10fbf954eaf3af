"""Reads and writes ledgers, and continues a long one in further records, its *pages*, so that no write is large (TR-87).

The first record of such a ledger has one row, the *marker*. Its result names the pages, and has the rows of the latest steps.
Release 0.18.0 takes the marker for a finished step that its handler has passed over, and so parks the message.

Only the first record decides what counts. A changed page is written under a new name, before the record that names it. That record
also lists the pages that it has replaced, and the next write removes them. A missing page is a gap, as after a data loss.
"""

from __future__ import annotations

import math
import operator
import secrets
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, TypeVar

from jmsclient.history.commands import Command, Entry, Replace, Reply
from jmsclient.history.steps import KIND, UNFINISHED_TTL, Ledger, Page, StoredStep, decoding, read_rows, to_json
from jmsclient.history.tokens import new_token
from jmsclient.message.json_text import parse_json

PAGE_KIND = "step_page"
MARKER = "(the steps of this message have a newer format; upgrade the workers and commands, and decide no step before that)"
"""The name of the marker, which release 0.18.0 shows. It is too long to be a step's."""
SHORT_STEPS = 32
SHORT_RESULT_BYTES = 4096
"""The limits of release 0.18.0, beyond which a ledger needs the marker."""
PAGE_STEPS = 16
PAGE_BYTES = 16 * 1024
"""The size at which a page is full. A short ledger is no larger either."""
PAGES_PER_CALL = 12
PAGE_REUSE = 86400.0
"""The seconds for which a page is named by later versions of its ledger. It is kept that much longer, so that it outlives them."""
REMOVED_TTL = 1200.0
"""The seconds for which a removed page's empty record stays. Less would make a store sweep more often."""
OTHER_MESSAGE = "was recorded for another message with this key"

_T = TypeVar("_T")
Reading = Generator[list[tuple[str, str]], Sequence[Entry | None], _T]
"""Yields the ids and sources to read in one call, and is sent their entries."""
Writing = Generator[list[Command], Sequence[Reply], _T]
"""Yields the commands of one call, and is sent their replies."""


class _Marker(NamedTuple):
    revision: int
    """The ledger's revision when the marker was written. Release 0.18.0 raises only the one outside it."""
    is_final: bool
    """Whether the message has succeeded, so that the pages expire soon."""
    pages: list[str]
    retired: list[str]
    rows: dict[str, list[Any]]


def run(task: Generator[Any, Any, _T], call: Callable[[Any], Any]) -> _T:
    """Make the calls of a `Reading` or a `Writing`, and return its result."""
    try:
        request = next(task)
        while True:
            request = task.send(call(request))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


# -- reading -----------------------------------------------------------------------------------------------------------


def load(key: str, record: Entry | None) -> Reading[Ledger]:
    """Return the ledger that begins with this record. Raises IllegalStateError if its format is unknown."""
    pages: dict[str, Page | None] = {}
    while True:
        first = Ledger.of(record)
        if MARKER not in first.steps:
            return first
        marker = _marker_of(first)
        for names in _batches([name for name in marker.pages if name not in pages]):
            entries = yield [(_page_id(key, name), PAGE_KIND) for name in names]
            pages.update(zip(names, map(_read_page, entries), strict=True))
        found = [page for name in marker.pages if (page := pages[name]) is not None]
        if len(found) < len(marker.pages):
            [record] = yield [(key, KIND)]
            if record is None or record.token != first.token:  # a writer has replaced the page meanwhile
                continue
        return _joined(first, marker, found)


def _marker_of(first: Ledger) -> _Marker:
    with decoding():
        marker = _Marker(*first.steps[MARKER].result) if first.steps[MARKER].result else _Marker(-1, False, [], [], {})
        return marker._replace(pages=list(map(str, marker.pages)), retired=list(map(str, marker.retired)))


def _read_page(entry: Entry | None) -> Page | None:
    if entry is None or not entry.value:
        return None
    with decoding():
        steps = read_rows(parse_json(entry.value), entry.updated)
    return Page(_name_in(entry.token), entry.token, steps, time.time() - entry.updated + PAGE_REUSE)


def _joined(first: Ledger, marker: _Marker, pages: list[Page]) -> Ledger:
    steps = {name: step for page in pages for name, step in page.steps.items()}
    with decoding():
        steps |= read_rows(marker.rows, first.age)
    if marker.is_final:
        pages = [page._replace(usable_until=-math.inf) for page in pages]
    ledger = replace(first, steps=steps, pages=tuple(pages), retired=tuple(marker.retired))
    if first.revision != marker.revision:
        ledger = _with_earlier_release(ledger, first.steps)
    is_whole = len(pages) == len(marker.pages) and first.steps[MARKER].result
    return ledger if is_whole else replace(ledger, has_gaps=True, are_gaps_from_loss=False)


def _with_earlier_release(ledger: Ledger, rows: Mapping[str, StoredStep]) -> Ledger:
    """Apply what release 0.18.0 has written, which sees only the `rows` of the first record."""
    steps = dict((ledger.after_loss() if ledger.has_gaps else ledger).steps)
    if not (marker := rows[MARKER]).has_returned:  # it has doubted all steps, because it had another message with this key
        note = (marker.note or OTHER_MESSAGE).partition(". ")[0]
        steps = {name: step.of_other_work(note) for name, step in steps.items() if step.state != "not_done"}
    for name, row in rows.items():
        if not (name == MARKER or row.is_uncalled or row.may_be_lost or _outweighs(steps.get(name), row)):
            steps[name] = row
    return replace(ledger, steps=steps)


def _outweighs(step: StoredStep | None, row: StoredStep) -> bool:
    """Return whether a step counts instead of a row of release 0.18.0, whose "not done" was decided without seeing the step."""
    return step is not None and (step.state in ("done", "unstored") or (step.is_unfinished and row.state == "not_done"))


# -- writing -----------------------------------------------------------------------------------------------------------


def short_rows(ledger: Ledger) -> bytes | None:
    """Return the encoded steps if the ledger needs only a record without a marker."""
    if ledger.pages or ledger.retired or len(ledger.steps) > SHORT_STEPS:
        return None
    rows = ledger.encoded.join(ledger.steps)
    if len(rows) <= SHORT_RESULT_BYTES:
        return rows
    return None if len(rows) > PAGE_BYTES or _has_large_result(ledger) else rows


def _has_large_result(ledger: Ledger) -> bool:
    large = (step for name, step in ledger.steps.items() if ledger.encoded.size(name, step) > SHORT_RESULT_BYTES)
    return any(len(to_json(step.result)) > SHORT_RESULT_BYTES for step in large)


def store(
    ledger: Ledger, trigger: str, key: str, *, ttl: float, caution: float, is_final: bool = False
) -> Writing[tuple[Ledger, Reply]]:
    """Store the next revision, unless the stored one has changed. Return the ledger as written, and the first record's reply.

    With `is_final`, the pages expire after `ttl` too.
    """
    if (rows := short_rows(ledger)) is not None:
        command = ledger.replacement(trigger, key, ttl=ttl, caution=caution, rows=rows)
        [reply] = yield [command]
        return ledger.written_by(command), reply
    return (yield from _Pages(trigger, key, ttl, is_final).store(ledger, caution))


class _Pages(NamedTuple):
    """Writes one revision of a continued ledger."""

    trigger: str
    key: str
    ttl: float
    is_final: bool

    def store(self, ledger: Ledger, caution: float) -> Writing[tuple[Ledger, Reply]]:
        paged, added = (ledger, []) if _changes_only_first_record(ledger) else _paginate(ledger)
        outlives_pages = self.is_final and bool(ledger.pages)  # or a kill would leave them behind, where nothing can erase them
        first = self._first_record(paged, max(self.ttl, UNFINISHED_TTL) if outlives_pages else self.ttl, caution)
        *earlier, last = _batches(added) or [[]]
        for pages in earlier:
            yield [self._write(ledger, page, is_new=True) for page in pages]
        reply = (yield [*self._removals(ledger.retired), *[self._write(ledger, page, is_new=True) for page in last], first])[-1]
        if not reply.done:
            if unnamed := _unnamed(added, reply.entry):
                yield self._removals(unnamed)
        elif outlives_pages:
            return (yield from self._shorten(paged.written_by(first), {page.name for page in added}))
        return paged.written_by(first), reply

    def _shorten(self, ledger: Ledger, new_names: set[str]) -> Writing[tuple[Ledger, Reply]]:
        """Let the earlier pages of a stored final ledger expire after `ttl`, and then its first record."""
        for pages in _batches([page for page in ledger.pages if page.name not in new_names]):
            yield [self._write(ledger, page, is_new=False) for page in pages]
        first = self._first_record(ledger, self.ttl, 0.0)
        replies = yield [*self._removals(ledger.retired), first]
        return ledger.written_by(first), replies[-1]

    def _first_record(self, ledger: Ledger, ttl: float, caution: float) -> Replace:
        rows = short_rows(ledger) or self._marker_rows(ledger)
        return ledger.replacement(self.trigger, self.key, ttl=ttl, caution=caution, rows=rows)

    def _marker_rows(self, ledger: Ledger) -> bytes:
        fields = to_json([ledger.revision + 1, self.is_final, [page.name for page in ledger.pages], ledger.retired])
        return b'{"%b":["done",0,%b,%b]]}' % (MARKER.encode(), fields[:-1], ledger.encoded.join(ledger.latest or {}))

    def _write(self, ledger: Ledger, page: Page, *, is_new: bool) -> Command:
        value = ledger.encoded.join(page.steps)
        ledger.encoded.forget(page.steps)
        token, expected = (page.token, None) if is_new else (f"{page.name}+{new_token()}", page.token)
        return self._replace_page(token, expected, value, self.ttl if self.is_final else self.ttl + PAGE_REUSE)

    def _removals(self, tokens: Sequence[str]) -> list[Command]:
        return [self._replace_page(f"{token}+removed", token, b"", REMOVED_TTL) for token in tokens]

    def _replace_page(self, token: str, expected: str | None, value: bytes, ttl: float) -> Command:
        id_ = _page_id(self.key, _name_in(token))
        return Replace(trigger=self.trigger, id=id_, source=PAGE_KIND, token=token, expected=expected, value=value, history_ttl=ttl)


def _changes_only_first_record(ledger: Ledger) -> bool:
    """Return whether the pages can stay as they are. Unlike `_paginate`, this does not look at their steps."""
    if ledger.latest is None or ledger.retired or len(ledger.latest) > PAGE_STEPS:
        return False
    usable_until = min(map(operator.attrgetter("usable_until"), ledger.pages), default=math.inf)
    return time.time() < usable_until and len(ledger.encoded.join(ledger.latest)) < PAGE_BYTES


def _paginate(ledger: Ledger) -> tuple[Ledger, list[Page]]:
    """Return the ledger with pages that fit its steps, and those of them that are new."""
    now, rest = time.time(), dict(ledger.steps)
    pages: list[Page] = []
    added: list[Page] = []
    retired: list[str] = []

    def add(parts: list[dict[str, StoredStep]]) -> None:
        for part in parts:
            name = secrets.token_urlsafe(6)
            pages.append(Page(name, name, part, now + PAGE_REUSE))
            added.append(pages[-1])

    for page in ledger.pages:
        steps = {name: rest.pop(name) for name in page.steps if name in rest}
        is_unchanged = len(steps) == len(page.steps) and all(map(operator.is_, steps.values(), page.steps.values()))
        if is_unchanged and now < page.usable_until:
            pages.append(page)
        else:
            retired.append(page.token)
            add(_split(ledger, steps))
    parts = _split(ledger, rest)
    latest = parts.pop() if parts and len(ledger.encoded.join(parts[-1])) < PAGE_BYTES else {}
    add(parts)
    paged = replace(ledger, pages=tuple(pages), retired=tuple(retired))
    paged.latest = latest
    return paged, added


def _split(ledger: Ledger, steps: Mapping[str, StoredStep]) -> list[dict[str, StoredStep]]:
    """Divide steps into parts that each fill a page, except the last."""
    parts: list[dict[str, StoredStep]] = []
    size = 0
    for name, step in steps.items():
        if not parts or len(parts[-1]) == PAGE_STEPS or size >= PAGE_BYTES:
            parts.append({})
            size = 0
        parts[-1][name] = step
        size += ledger.encoded.size(name, step)
    return parts


def _unnamed(pages: list[Page], record: Entry | None) -> list[str]:
    """Return the tokens of the pages that a record does not name. It may name them, if only the reply to their write was lost."""
    first = Ledger.of(record)
    named = _marker_of(first).pages if MARKER in first.steps else []
    return [page.token for page in pages if page.name not in named]


def _batches(items: Sequence[_T]) -> list[Sequence[_T]]:
    return [items[start : start + PAGES_PER_CALL] for start in range(0, len(items), PAGES_PER_CALL)]


def _name_in(token: str) -> str:
    return token.partition("+")[0]


def _page_id(key: str, name: str) -> str:
    return f"{key}#{name}"
