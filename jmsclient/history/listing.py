"""Lists a history's reports by time and state, for `DocumentHistory.reports` and `history list`.

No store has an index by time, because that would cost each message a write. A listing therefore scans all entries, and sorts them.
"""

from __future__ import annotations

import logging
import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from itertools import islice
from typing import TypeAlias, get_args

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.history.commands import Entry
from jmsclient.history.contract import HistoryStore
from jmsclient.history.entry_sorter import EntrySorter
from jmsclient.history.key_states import KeyState, state_of
from jmsclient.history.names import MESSAGE_SOURCES, PAGE_SIZE, FoundEntry, HistoryNames
from jmsclient.history.report import KeyReport, Reporter, describe_duration
from jmsclient.history.scans import EntryPage

Instant: TypeAlias = datetime | date | timedelta | float
LISTED_STATES: tuple[KeyState, ...] = tuple(state for state in get_args(KeyState) if state != "no record")
_HALF_MILLISECOND = 0.0005


@dataclass(frozen=True, slots=True)
class KeySelection:
    """The keys to list. The period is in Unix time, and includes `since` but not `before`."""

    since: float
    before: float
    states: frozenset[str]

    @classmethod
    def of(cls, since: Instant | None, before: Instant | None, state: str | Iterable[str] | None) -> KeySelection:
        """Convert the arguments of `DocumentHistory.reports`. Raises ConfigurationError."""
        start = -math.inf if since is None else _timestamp("since", since)
        end = math.inf if before is None else _timestamp("before", before)
        if start > end:
            raise ConfigurationError("since is later than before, so the period is empty; exchange them")
        given = LISTED_STATES if state is None else [state] if isinstance(state, str) or not isinstance(state, Iterable) else state
        for name in (states := list(given)):
            if name not in LISTED_STATES:
                raise ConfigurationError(f"state={name!r}: expected one of {', '.join(LISTED_STATES)}")
        return cls(start, end, frozenset(states))

    def ages(self, now: float) -> tuple[float, float]:
        """Return the ages of the period's end and start. They apply to the rounded times that reports show."""
        return now - round(self.before, 3) + _HALF_MILLISECOND, now - round(self.since, 3) + _HALF_MILLISECOND

    def may_include(self, entry: Entry) -> bool:
        """Return whether the entry's report can have a selected state. Only the report knows of a dead letter's drop."""
        state = state_of(entry)
        return state in self.states or (state == "dead-lettered" and "dropped" in self.states)


def log_gap(text: str) -> None:
    """Emit the event for a sentence about the keys that a listing may lack."""
    emit("history", "history_listing_incomplete", text, level=logging.WARNING)


class Listing:
    """One pass over a history. The constructor raises UnsupportedFeatureError if the store has no scan.

    `on_gap` gets a sentence for each reason why keys may be missing, and `on_read` the number of entries in each page.
    """

    def __init__(
        self,
        history: HistoryStore,
        names: HistoryNames,
        trigger: str | None,
        selection: KeySelection,
        *,
        on_gap: Callable[[str], object],
        on_read: Callable[[int], object] = lambda count: None,
    ) -> None:
        self.trigger = None if trigger is None else names.resolve(trigger)
        self._pages = history.scan_entries(self.trigger, MESSAGE_SOURCES)
        self._history = history
        self._names = names
        self._selection = selection
        self._on_gap = on_gap
        self._on_read = on_read
        self._now = time.time()
        """The Unix time to which the ages of all sorted entries refer."""
        self._reporters: dict[str, Reporter] = {}
        self.triggers_with_entries: set[str] = set()
        self._compact_entries: Counter[str] = Counter()

    def reports(self) -> Iterator[KeyReport]:
        """Scan the history, announce the gaps, and then yield the reports. Raises HistoryUnavailableError."""
        with closing(EntrySorter()) as sorter:
            self._scan(sorter)
            for gap in self._gaps():
                self._on_gap(gap)
            youngest, oldest = self._selection.ages(self._now)
            keys = sorter.oldest_first(older_than=youngest, up_to=oldest)
            candidates = ((trigger, found) for trigger, found in keys if self._selection.may_include(found[0].entry))
            while page := list(islice(candidates, PAGE_SIZE)):
                yield from (report for report in self._report_page(page) if report.state in self._selection.states)

    def _scan(self, sorter: EntrySorter) -> None:
        asked_at = time.time()
        first_read_at = None
        for page in self._pages:
            if first_read_at is None:
                first_read_at = page.now
                # Use the store's clock unless it evidently differs from ours. Each listing then gives a key the same time, so that
                # consecutive periods neither miss nor repeat it.
                answered_at = time.time()
                self._now = page.now if asked_at <= page.now <= answered_at else answered_at
            self._add_page(sorter, page, page.now - first_read_at)
            self._on_read(len(page.entries))

    def _add_page(self, sorter: EntrySorter, page: EntryPage, elapsed: float) -> None:
        """Add a page that was read `elapsed` seconds after the first one."""
        youngest, oldest = self._selection.ages(self._now)
        for trigger, _, id_, entry in page.entries:
            self.triggers_with_entries.add(trigger)
            entry.started -= elapsed
            entry.updated -= elapsed
            entry.decided -= elapsed
            if entry.lease_alive:
                entry.lease_left += max(0.0, elapsed)
            if id_ is None and youngest < entry.updated <= oldest and self._selection.may_include(entry):
                self._compact_entries[trigger] += 1
        sorter.add(each for each in page.entries if each.id is not None)

    def _report_page(self, page: Sequence[tuple[str, list[FoundEntry]]]) -> list[KeyReport]:
        by_trigger = defaultdict(list)
        for trigger, found in page:
            by_trigger[trigger].append(found)
        reports = {
            trigger: iter(self._reporter(trigger).report_entries([entries[0].id for entries in found], found, self._now))
            for trigger, found in by_trigger.items()
        }
        return [next(reports[trigger]) for trigger, _ in page]

    def _reporter(self, trigger: str) -> Reporter:
        if trigger not in self._reporters:
            self._reporters[trigger] = Reporter(self._history, self._names, trigger)
        return self._reporters[trigger]

    # -- what the listing cannot know -----------------------------------------------------------------------------------

    def _gaps(self) -> Iterator[str]:
        recorded = {name for name, facts in self._names.records.items() if facts.sources and self.trigger in (None, name)}
        triggers = sorted(recorded | self.triggers_with_entries)
        if not triggers:
            subject = "any trigger" if self.trigger is None else f"trigger {display_name(self.trigger)!r}"
            yield (
                f"namespace {self._history.namespace!r} has no record of {subject}, so the history is new or was emptied, "
                "or a name is wrong"
            )
        affected: defaultdict[str, list[str]] = defaultdict(list)
        for trigger in triggers:
            for gap in self._gaps_of(trigger):
                affected[gap].append(repr(display_name(trigger)))
        for gap, names in affected.items():
            yield f"{'trigger' if len(names) == 1 else 'triggers'} {', '.join(names)}: {gap}"

    def _gaps_of(self, trigger: str) -> Iterator[str]:
        since = self._selection.since
        absent = self._reporter(trigger).no_record
        if absent.retention is None:
            yield "keys that are older than history_ttl are missing, and no worker has recorded that setting"
        elif since < (kept_since := self._now - absent.retention.total_seconds()):
            yield (
                f"history_ttl is {describe_duration(absent.retention)}, "
                f"so the keys that ended before {_time_text(kept_since)} are missing"
            )
        if absent.lost_at is None and absent.may_be_lost:
            yield "the history is new or may have lost data, so keys may be missing"
        elif absent.lost_at is not None and since < absent.lost_at.timestamp():
            yield f"the history may have lost data before {_time_text(absent.lost_at.timestamp())}, so keys may be missing"
        if count := self._compact_entries[trigger]:
            yield (
                f"compact entries do not keep their keys, so {count:,} completed in this period cannot be listed; "
                "history show finds a key that you name"
            )


def _timestamp(name: str, instant: object) -> float:
    try:
        if isinstance(instant, timedelta) and instant >= timedelta(0):
            return time.time() - instant.total_seconds()
        if isinstance(instant, datetime):
            return instant.timestamp()
        if isinstance(instant, date):
            return datetime(instant.year, instant.month, instant.day).timestamp()
        if isinstance(instant, int | float) and not isinstance(instant, bool) and not math.isnan(instant):
            return float(instant)
    except (ValueError, OverflowError, OSError):  # the platform cannot convert a local time in this year
        pass
    raise ConfigurationError(f"{name}={instant!r}: expected a datetime, a date, a Unix time, or a positive timedelta for an age")


def _time_text(seconds: float) -> str:
    return f"{datetime.fromtimestamp(max(seconds, 0.0), UTC):%Y-%m-%d %H:%M:%S} UTC"
