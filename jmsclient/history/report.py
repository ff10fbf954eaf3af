"""Tells what a history knows about a trigger's keys. `DocumentHistory.report`, `history show` and the console share this answer."""

from __future__ import annotations

import json
import math
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import islice
from typing import Literal, TypeAlias
from urllib.parse import unquote
from uuid import UUID

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history import drops, steps
from jmsclient.history.authors import DROP_MARK, Author, author_of
from jmsclient.history.commands import BEHIND, Entry, State, is_forgotten
from jmsclient.history.contract import HistoryStore
from jmsclient.history.ids import stored_id_from_listing
from jmsclient.history.key_states import DROPPED, KeyState, state_of
from jmsclient.history.names import FoundEntry, HistoryNames, find_entries, pages_of
from jmsclient.history.results import ParkedMessage
from jmsclient.history.step_decisions import is_trusted, read_ledgers, read_steps
from jmsclient.history.steps import Step
from jmsclient.message.wildcards import names_several

_LATEST_TIME = datetime(3000, 1, 1, tzinfo=UTC).timestamp()
MAX_SEARCHED_PARKED = 5000
"""The number of a trigger's parked messages among which a report looks for other bodies under its keys."""

DecisionKind: TypeAlias = Literal["new", "duplicate", "send", "step done", "step not done", "drop", "forget"]
STEP_DECISIONS = ("step done", "step not done")

_RESEND_NOTE = "The key is forgotten, so a resend runs."
_NOTES: dict[KeyState, str] = {
    "dropped": _RESEND_NOTE,
    "forgotten": _RESEND_NOTE,
    "corrected": "A later message with another body has taken over the key. Its own report is under KEY#HASH, as in the log.",
    "moved": "The message had no key, and was requeued. Its report is under the key that it has got since.",
    "joined": "The message runs with its join set, whose report is under the activation id.",
    "abandoned": "The message may be a dead letter by now, because the history does not record that.",
}
_RETURNED_NOTE = "No worker holds the message. The broker may deliver it again, or may have dead-lettered it or let it expire."
_KEPT_KEY_NOTE = "The message was In Doubt, or the drop has kept its key. Its work may be done, and a resend does not run."
_DECISIONS: dict[str | None, DecisionKind] = {"new": "new", "duplicate": "duplicate", "send": "send"}


@dataclass(frozen=True, kw_only=True, slots=True)
class ReportedDecision:
    """The latest decision about a message."""

    kind: DecisionKind
    """`new` runs the message, `duplicate` completes it, and `send` sends only its outgoing messages. The other kinds stand for
    `in-doubt decide --done` and `--not-done`, `dead-letters drop` and `history forget`.
    """
    by: str
    """The author. A worker's own decisions start with "jmsclient"."""
    at: datetime
    """The time of the decision."""


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyReport:
    """What a history knows about one key of a trigger. Its times are in UTC."""

    trigger: str
    """The trigger's `name=`, or else its destination in the form "queue:///orders"."""
    key: str
    """The key that was asked for."""
    state: KeyState
    """Only `completed` means that the work is done, and `no record` does not mean that the message was never handled.

    The other final states are `dead-lettered`, `discarded`, `failed`, `dropped`, `forgotten`, `corrected`, `moved` and `joined`.
    An unfinished message is `running`, `abandoned`, `retrying`, `parked`, `behind`, `decided` or `joining`. An entry of a later
    release may be `unknown`.
    """
    id: str | None = None
    """The id under which the entry is stored. It differs from a long key, and from a sender's own message id."""
    source: str | None = None
    """The origin of that id, such as "uuid", "JMSMessageID", or "key" for `id_from`."""
    outcome: str | None = None
    """How a finished message has ended, such as "done" or "dead_lettered"."""
    reason: str | None = None
    """Why the message has failed or is parked."""
    attempts: int = 0
    """The number of runs that have started. A requeued dead letter and a forgotten key count from the beginning.

    If a message was parked for a decision before any run, as a correction is, that counts as its first attempt.
    """
    started_at: datetime | None = None
    """The start of the last run. None if there was none, or for a compact Redis entry."""
    updated_at: datetime | None = None
    """The time of the last change, which for a finished message is its end."""
    lease_until: datetime | None = None
    """The time until which a worker holds a running or retrying message, unless it renews its lease."""
    worker: str | None = None
    """The process of the last run, if the history has kept it."""
    decision: ReportedDecision | None = None
    """The latest decision, if any."""
    steps: tuple[Step, ...] = ()
    """The steps of `Delivery.once`, in the order of their first start. They can outlive the entry."""
    retention: timedelta | None = None
    """The trigger's `history_ttl`, if a worker has recorded it."""
    may_be_lost: bool = False
    """Whether the key has no record, and the history may have lost data. `history trust` ends that doubt."""
    lost_at: datetime | None = None
    """The time at which that loss was noticed, if it is known."""
    note: str | None = None
    """A sentence on what a resend does, or on what this report cannot tell. A key without a record always has one."""
    others: tuple[KeyReport, ...] = ()
    """Older entries of the key, as after a change of `id_from`, and parked messages that have the key but another body."""
    reused_key: str | None = None
    """For a correction or another message that is recorded as `KEY#HASH`, the key that it shares with an earlier message."""


def report_keys(history: HistoryStore, trigger: str, keys: Iterable[str | int | UUID]) -> Iterator[KeyReport]:
    """Yield the report of each key, reading a page at a time."""
    if isinstance(keys, str | bytes):
        raise ConfigurationError(f"keys={keys!r}: expected a list of keys, such as [{keys!r}]")
    if texts := list(map(key_text, keys)):
        names = HistoryNames(history)
        reporter = Reporter(history, names, names.resolve(trigger, *texts))
        yield from reporter.with_parked_bodies(reporter.report(texts))


def find_steps(history: HistoryStore, trigger: str, key: str) -> list[Step]:
    """Return the steps in a key's report. `trigger` is the stored name. Raises IllegalStateError if their format is unknown."""
    [entries] = find_entries(history, trigger, [key])
    return read_steps(history, trigger, _ledger_key(history, trigger, entries[0]) if entries else stored_id_from_listing(key))


def key_text(key: object) -> str:
    """Return a key as `id_from` records it."""
    if isinstance(key, bool) or not isinstance(key, str | int | UUID):
        raise ConfigurationError(f"key {key!r}: expected a string, an integer or a UUID")
    return str(key)


class Reporter:
    """Reports on one trigger, given its stored name. Raises HistoryUnavailableError."""

    def __init__(self, history: HistoryStore, names: HistoryNames, trigger: str) -> None:
        self._history = history
        self._names = names
        self._trigger = trigger

    def report(self, keys: Sequence[str]) -> list[KeyReport]:
        """Report on the keys, in their order."""
        return [report for page in pages_of(keys) for report in self._report_page(page)]

    def with_parked_bodies(self, reports: list[KeyReport]) -> list[KeyReport]:
        """Add to each report the parked messages that have reused its key, such as a correction."""
        reused: defaultdict[str, list[str]] = defaultdict(list)
        with suppress(HistoryUnavailableError):  # some Redis services cannot list parked messages
            for parked in islice(self._history.list_parked(self._trigger, page_size=1000), MAX_SEARCHED_PARKED):
                if parked.source == "id_reused" and (key := steps.ledger_key(parked.id, parked.source)):
                    reused[key].append(parked.id)
        if not reused:
            return reports
        groups = [reused.get(report.id or stored_id_from_listing(report.key), []) for report in reports]
        found = {other.key: other for other in self.report([id_ for group in groups for id_ in group])}
        return [_with_bodies(report, [found[id_] for id_ in group]) for report, group in zip(reports, groups, strict=True)]

    def _report_page(self, keys: Sequence[str]) -> list[KeyReport]:
        found = find_entries(self._history, self._trigger, keys)
        return self.report_entries(keys, found, time.time())

    def report_entries(self, keys: Sequence[str], found: list[list[FoundEntry]], now: float) -> list[KeyReport]:
        """Report on a page of keys whose entries have been read. The entries' ages refer to the Unix time `now`."""
        found = self._with_recorded_drops(found, now)
        ledger_keys = [
            [_ledger_key(self._history, self._trigger, each) for each in entries] or [stored_id_from_listing(key)]
            for key, entries in zip(keys, found, strict=True)
        ]
        ledgers = read_ledgers(self._history, self._trigger, {key for group in ledger_keys for key in group if key is not None})
        reports = []
        for key, entries, group in zip(keys, found, ledger_keys, strict=True):
            if not entries:
                reports.append(_with_steps(replace(self.no_record, key=key), ledgers, group[0]))
                continue
            latest, *others = (
                _with_steps(self._of_entry(key, each, ledger_key, now), ledgers, ledger_key)
                for each, ledger_key in zip(entries, group, strict=True)
            )
            reports.append(replace(latest, others=tuple(others)) if others else latest)
        return reports

    def _with_recorded_drops(self, found: list[list[FoundEntry]], now: float) -> list[list[FoundEntry]]:
        """Show the drop of a dead letter that keeps its key as that entry's decision."""
        kept = [each for entries in found for each in entries if state_of(each.entry) == "dead-lettered"]
        if not (kept and self._history.supports_records):
            return found
        records = self._history.lookup_many(self._trigger, [drops.record_key(each.id, each.entry) for each in kept])
        elapsed = time.time() - now
        dropped = {
            (each.id, each.source): _as_dropped(each, record, elapsed) for each, record in zip(kept, records, strict=True) if record
        }
        return [[dropped.get((each.id, each.source), each) for each in entries] for entries in found]

    def _of_entry(self, key: str, found: FoundEntry, ledger_key: str | None, now: float) -> KeyReport:
        entry = found.entry
        state = state_of(entry)
        return KeyReport(
            trigger=self._trigger,
            key=key,
            state=state,
            id=found.id,
            source=found.source,
            outcome=entry.outcome,
            reason=None if is_forgotten(entry) else entry.reason,
            attempts=entry.attempt,
            started_at=None if entry.compact or not entry.attempt else _instant(now - entry.started),
            updated_at=_instant(now - entry.updated),
            lease_until=_lease_end(entry, now) if state in ("running", "retrying") else None,
            worker=entry.owner,
            decision=_decision(entry, now),
            retention=self._retention,
            note=_note(state, entry),
            reused_key=ledger_key if found.source in steps.SEPARATE_SOURCES else None,
        )

    @cached_property
    def _retention(self) -> timedelta | None:
        record = self._names.records.get(self._trigger)
        return None if record is None else record.retention

    @cached_property
    def no_record(self) -> KeyReport:
        """The report of any key without an entry, which tells how such a key can be missing."""
        is_doubted = self._may_have_lost_data()
        loss_age = self._history.seconds_since_loss(self._trigger)
        lost_at = _instant(time.time() - loss_age) if math.isfinite(loss_age) else None
        return KeyReport(
            trigger=self._trigger,
            key="",
            state="no record",
            retention=self._retention,
            may_be_lost=is_doubted or lost_at is not None,
            lost_at=lost_at,
            note=self._why_no_record(is_doubted, lost_at),
        )

    def _may_have_lost_data(self) -> bool:
        try:
            return self._history.supports_records and not is_trusted(self._history, self._trigger)
        except HistoryUnavailableError:  # the question is a write that changes nothing, which a read-only history refuses
            return True

    def _why_no_record(self, is_doubted: bool, lost_at: datetime | None) -> str:
        kept = "its trigger's history_ttl" if self._retention is None else describe_duration(self._retention)
        sentences = [f"The message may have been handled, because a key is kept only for {kept}."]
        if lost_at is not None:
            sentences.append(f"The history may have lost data before {lost_at:%Y-%m-%d %H:%M:%S} UTC.")
        elif is_doubted:
            sentences.append("The history is new or may have lost data.")
        record = self._names.records.get(self._trigger)
        if record is None and self._history.notices is not None:
            name, namespace = display_name(self._trigger), self._history.namespace
            sentences.append(f"No worker has recorded a trigger {name!r} in namespace {namespace!r}, so check both names.")
        elif record is not None and not record.id_from and _reads_several_queues(record.sources):
            sentences.append("A trigger on several queues keeps each id as ID@QUEUE, so ask for that form.")
        return " ".join(sentences)


def _with_bodies(report: KeyReport, bodies: list[KeyReport]) -> KeyReport:
    if not bodies:
        return report
    note = "Another message with this key, but a different body, is parked as KEY#HASH."
    return replace(report, others=(*report.others, *bodies), note=f"{report.note or ''} {note}".lstrip())


def _as_dropped(found: FoundEntry, record: Entry, elapsed: float) -> FoundEntry:
    """Add the drop to an entry that was read `elapsed` seconds before the record."""
    by = (record.value or b"").decode(errors="replace") + DROP_MARK
    return found._replace(
        entry=replace(found.entry, outcome=DROPPED, decision="new", decided_by=by, decided=record.updated - elapsed)
    )


def _note(state: KeyState, entry: Entry) -> str | None:
    if state == "retrying" and not entry.lease_alive:
        return _RETURNED_NOTE
    has_kept_key = state == "dropped" and not is_forgotten(entry)
    return _KEPT_KEY_NOTE if has_kept_key else _NOTES.get(state)


def _reads_several_queues(sources: str | None) -> bool:
    """Return whether the `sources` in a trigger's record have a wildcard or a list."""
    try:
        return any(names_several(unquote(address)) for address in json.loads(sources or "")[0])
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        return False


def _ledger_key(history: HistoryStore, trigger: str, found: FoundEntry) -> str | None:
    key = steps.ledger_key(found.id, found.source)
    if key is None and found.source in steps.SEPARATE_SOURCES:
        parked = history.find_parked(found.id, trigger, source=found.source) if found.entry.state is State.IN_DOUBT else []
        return steps.parked_ledger_key(parked[0]) if parked else None
    return key


def _decision(entry: Entry, now: float) -> ReportedDecision | None:
    kind, by = _DECISIONS.get(entry.decision), entry.decided_by or ""
    author = author_of(by)
    if kind is None or author is Author.JOIN:
        return None
    if kind == "new" and author is Author.DROP:
        kind, by = "drop", by.removesuffix(DROP_MARK)
    elif state_of(entry) == "forgotten":
        kind = "forget"
    return ReportedDecision(kind=kind, by=by, at=_instant(now - entry.decided))


def _with_steps(report: KeyReport, ledgers: dict[str, steps.Ledger | None], key: str | None) -> KeyReport:
    if key is None or key not in ledgers:
        return report
    if (ledger := ledgers[key]) is None:
        return replace(report, note=f"{report.note or ''} Its steps have a format that this release does not know.".lstrip())
    recorded, decision = tuple(ledger.to_steps()), report.decision
    if decision is not None and decision.kind == "new" and (kind := step_decision(recorded, decision.by)):
        decision = replace(decision, kind=kind)
    return replace(report, steps=recorded, decision=decision)


def step_decision(recorded: Iterable[Step], by: str) -> Literal["step done", "step not done"] | None:
    """Return what a person has answered about a step. The message's entry stores either answer as the decision New."""
    answered = [step for step in recorded if step.decided_by == by and step.state != "unfinished"]
    if not answered:
        return None
    return "step done" if max(answered, key=lambda step: step.at).state == "done" else "step not done"


def with_step_decisions(history: HistoryStore, messages: Sequence[ParkedMessage]) -> list[ParkedMessage]:
    """Return parked messages for display, in which an answer about a step is not called the decision New."""
    names, by_trigger = HistoryNames(history), defaultdict(list)
    for parked in messages:
        if parked.decision == "new" and parked.reason != BEHIND:
            by_trigger[parked.trigger].append(parked.id)
    answers = {
        (trigger, each.id, each.source): each.decision.kind
        for trigger, ids in by_trigger.items()
        for report in Reporter(history, names, trigger).report(ids)
        for each in (report, *report.others)
        if each.decision is not None and each.decision.kind in STEP_DECISIONS
    }
    return [
        replace(each, decision=kind) if (kind := answers.get((each.trigger, each.id, each.source))) else each for each in messages
    ]


def _lease_end(entry: Entry, now: float) -> datetime | None:
    return _instant(min(now + entry.lease_left, _LATEST_TIME)) if entry.lease_alive else None


def _instant(seconds: float) -> datetime:
    return datetime.fromtimestamp(round(seconds, 3), UTC)


def describe_duration(length: timedelta) -> str:
    """Return a duration in the largest unit that divides it."""
    seconds = length.total_seconds()
    for unit, size in (("day", 86400), ("hour", 3600), ("minute", 60)):
        if seconds >= size and seconds % size == 0:
            return f"{seconds // size:.0f} {unit}{'' if seconds == size else 's'}"
    return f"{seconds:g} s"
