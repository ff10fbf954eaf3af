"""Prints the reports of `jmsclient history show` and `history list` as a table, JSON lines or CSV."""

from __future__ import annotations

import csv
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from itertools import chain, islice
from typing import Any

from jmsclient.cli.output import echo, format_json, print_json_lines, print_table
from jmsclient.cli.steps import step_fields, summarize_steps
from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.history.report import KeyReport, describe_duration

FORMATS = ("table", "json", "csv")
_TABLE_COLUMNS = ("key", "state", "outcome", "reason", "attempts", "started", "updated", "decision", "steps")
_FORMULA = r"\s*[-+=@'\uff0b\uff0d\uff1d\uff20].*"
_PLAIN_INTEGER = r"0|[1-9]\d{0,14}"
_NUMBER_OR_DATE = r"\s*(?:[\d.,]*\d[.,]?(?:e[-+]?\d+)?%?|\d{1,4}(?:[-/.:]\d{1,4}){1,2}|true|false)\s*"
_CHANGED_BY_SPREADSHEET = re.compile(rf"(?!(?:{_PLAIN_INTEGER})$)(?:{_FORMULA}|{_NUMBER_OR_DATE})", re.IGNORECASE)


def print_reports(reports: Sequence[KeyReport], form: str) -> None:
    """Print one record for each key. In a table and in CSV, the `others` of a key follow it."""
    if form == "json":
        print_json_lines(map(_json_fields, reports))
    elif form == "csv":
        _print_csv(_with_others(reports))
    elif len(reports) == 1:
        for number, report in enumerate(_with_others(reports)):
            echo(*[""][:number], *(f"{name:<15} {text}" for name, text in _readable_fields(report).items()))
    else:
        _print_table(_with_others(reports), _TABLE_COLUMNS, _cells)


def print_listing(reports: Iterator[KeyReport], form: str) -> None:
    """Print exactly one record for each key, without holding the reports in memory. Only JSON has the `others` of a key."""
    first = list(islice(reports, 1))  # a scan that fails must not leave a header, which would look like an empty result
    if form == "json":
        print_json_lines(map(_json_fields, chain(first, reports)))
    elif form == "csv":
        _print_csv(chain(first, reports))
    elif first:
        _print_table(chain(first, reports), ("trigger", *_TABLE_COLUMNS), lambda each: [display_name(each.trigger), *_cells(each)])
    else:
        echo("no key matches", err=True)


def _print_table(reports: Iterable[KeyReport], columns: Sequence[str], cells: Callable[[KeyReport], list[str]]) -> None:
    """Print a row for each report, and then each different note once."""
    notes: dict[str, None] = {}

    def rows() -> Iterator[list[str]]:
        for report in reports:
            if report.note:
                notes[f"{report.state}: {report.note}"] = None
            yield cells(report)

    print_table(columns, rows())
    echo(*notes)


def spreadsheet_text(text: str) -> str:
    """Escape control characters, and put an apostrophe before text that a spreadsheet would evaluate or convert, such as 007."""
    text = printable(text)
    return f"'{text}" if _CHANGED_BY_SPREADSHEET.fullmatch(text) else text


def _with_others(reports: Iterable[KeyReport]) -> Iterator[KeyReport]:
    return (each for report in reports for each in (report, *report.others))


def _fields(report: KeyReport) -> dict[str, Any]:
    decision = report.decision
    return {
        "key": report.key,
        "state": report.state,
        "outcome": report.outcome,
        "reason": report.reason,
        "attempts": report.attempts,
        "started_at": _iso(report.started_at),
        "updated_at": _iso(report.updated_at),
        "lease_until": _iso(report.lease_until),
        "worker": report.worker,
        "decision": decision and decision.kind,
        "decided_by": decision and decision.by,
        "decided_at": decision and _iso(decision.at),
        "steps": step_fields(report.steps, "json").get("steps", []),
        "trigger": report.trigger,
        "id": report.id,
        "id_source": report.source,
        "retention": None if report.retention is None else report.retention.total_seconds(),
        "may_be_lost": report.may_be_lost,
        "lost_at": _iso(report.lost_at),
        "note": report.note,
        "reused_key": report.reused_key,
    }


def _json_fields(report: KeyReport) -> dict[str, Any]:
    return _fields(report) | {"others": list(map(_json_fields, report.others))}


def _readable_fields(report: KeyReport) -> dict[str, Any]:
    fields = _fields(report) | {
        "trigger": display_name(report.trigger),
        "id": None if report.id == report.key else report.id,
        "retention": report.retention and describe_duration(report.retention),
        "may_be_lost": None,  # the note says so
        "steps": None,
    }
    return {name: value for name, value in fields.items() if value} | step_fields(report.steps, "table")


def _cells(report: KeyReport) -> list[str]:
    decision = report.decision
    return [
        report.key,
        report.state,
        report.outcome or "",
        report.reason or "",
        str(report.attempts or ""),
        _time(report.started_at),
        _time(report.updated_at),
        "" if decision is None else f"{decision.kind} by {decision.by} at {_time(decision.at)}",
        summarize_steps(report.steps),
    ]


def _print_csv(reports: Iterable[KeyReport]) -> None:
    writer = csv.writer(_Stdout(), quoting=csv.QUOTE_NONNUMERIC, lineterminator="\n")
    writer.writerow(_fields(KeyReport(trigger="", key="", state="no record")).keys())
    for fields in map(_fields, reports):
        fields["steps"] = format_json(fields["steps"], ensure_ascii=False) if fields["steps"] else None
        writer.writerow(spreadsheet_text(value) if isinstance(value, str) else value for value in fields.values())


class _Stdout:
    """Writes UTF-8, whatever the terminal's encoding is."""

    def write(self, text: str) -> None:
        sys.stdout.buffer.write(text.encode("utf-8", "backslashreplace"))


def _iso(instant: datetime | None) -> str | None:
    return None if instant is None else instant.isoformat(timespec="milliseconds")


def _time(instant: datetime | None) -> str:
    return "" if instant is None else f"{instant:%Y-%m-%d %H:%M:%S} UTC"
