"""Tests which event sequences `jmsclient history check` reports as findings."""

from __future__ import annotations

import json
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from jmsclient.cli.main import main
from jmsclient.exporters.journal_check import INCOMPLETE, RUN_TWICE, UNACKNOWLEDGED, UNRECORDED, JournalCheck, Report

Line = dict[str, Any]


def journal_lines(
    *events: str | tuple[str, dict[str, Any]], run: str = "a", start: float = 1000.0, step: float = 0.1
) -> list[Line]:
    """Return journal lines for the events of one message id, in order. `run` identifies the process."""
    lines = []
    for number, event in enumerate(events):
        name, fields = (event, {}) if isinstance(event, str) else event
        lines.append(
            {"time": start + number * step, "run": run, "event": name, "trigger": "t", "id": "1", **FIELDS.get(name, {}), **fields}
        )
    return lines


FIELDS: dict[str, dict[str, Any]] = {"new": {"claimed": True}, "completed": {"recorded": True}, "given_back": {"started": True}}
CLOSED = {"trigger": None, "id": None}


def run_check(*sequences: list[Line], history_ttl: float = 86400.0, closed: bool = True) -> Report:
    check = JournalCheck(history_ttl=history_ttl)
    runs: dict[str, float] = {}
    for lines in sequences:
        check.read(json.dumps(line) for line in lines)
        for line in lines:
            runs[line["run"]] = max(line["time"], runs.get(line["run"], 0.0))
    if closed:
        check.read(json.dumps({"time": when, "run": run, "event": "journal_closed"}) for run, when in runs.items())
    return check.report()


DONE = ("claimed", "new", "completed", "acknowledged")
FAILED = ("claimed", "new", "handler_failed", "released", ("completed", {"outcome": "dead_lettered"}), "acknowledged")
ABANDONED = ("claimed", {"over": "processing"})
RETRIED = ("claimed", {"over": "retrying"})
DECIDED = ("claimed", {"over": "in_doubt"})

CLEAN = {
    "a first run": [journal_lines(*DONE)],
    "a duplicate": [journal_lines(*DONE, "duplicate", "acknowledged")],
    "a duplicate whose first run is in no journal": [journal_lines("duplicate", "acknowledged")],
    "a kill after the claim": [
        journal_lines("claimed", "new"),
        journal_lines("in_doubt", "parked", "acknowledged", run="b", start=2000.0),
    ],
    "a kill before the acknowledge": [
        journal_lines("claimed", "new", "completed"),
        journal_lines("duplicate", "acknowledged", run="b", start=2000.0),
    ],
    "a retry in place": [journal_lines("claimed", "new", "released", "retrying", "completed", "acknowledged")],
    "a planned redelivery": [
        journal_lines("claimed", "new", "released", "given_back", RETRIED, "new", "completed", "acknowledged")
    ],
    "a resolver that says new": [
        journal_lines("claimed", "new"),
        journal_lines("resolved", ABANDONED, *DONE[1:], run="b", start=2000.0),
    ],
    "a decision": [
        journal_lines("claimed", "new"),
        journal_lines("in_doubt", "parked", "acknowledged", "decision", DECIDED, *DONE[1:], run="b", start=2000.0),
    ],
    "a taken over run whose first owner comes late": [
        journal_lines("claimed", "new"),
        journal_lines(ABANDONED, *DONE[1:], run="b", start=2000.0),
        journal_lines("lease_lost", "given_back", start=3000.0),
    ],
    "forgotten and sent again": [journal_lines(*DONE), journal_lines(("claimed", {"over": "forgotten"}), *DONE[1:], start=2000.0)],
    "dead-lettered": [journal_lines(*FAILED)],
    "dead-lettered and put back": [
        journal_lines(*FAILED),
        journal_lines(("claimed", {"over": "dead_lettered"}), *DONE[1:], start=2000.0),
    ],
    "dead-lettered and handed directly to its trigger": [journal_lines(*FAILED), journal_lines(DECIDED, *DONE[1:], start=2000.0)],
    "put back, and killed before the handler": [
        journal_lines(*FAILED, ("claimed", {"over": "dead_lettered"})),
        journal_lines(ABANDONED, *DONE[1:], run="b", start=2000.0),
    ],
    "an in doubt message that is acknowledged as the policy says": [journal_lines("in_doubt", "acknowledged")],
    "never claimed": [journal_lines(("new", {"claimed": False}), ("completed", {"recorded": False}), "acknowledged")] * 2,
    "the history was away": [
        journal_lines("history_unavailable", ("new", {"claimed": False}), ("completed", {"recorded": False}), "acknowledged")
    ],
    "over after history_ttl": [journal_lines(*DONE), journal_lines(*DONE, start=1000.0 + 90_000.0)],
    "two triggers": [journal_lines(*DONE), [{**line, "trigger": "u"} for line in journal_lines(*DONE)]],
}


@pytest.mark.parametrize("name", CLEAN)
def test_valid_event_sequences_produce_no_findings(name: str) -> None:
    report = run_check(*CLEAN[name])
    assert report.findings == []
    assert report.clean


VIOLATIONS = {
    "run again after it was completed": (
        [journal_lines(*DONE), journal_lines(*DONE, start=2000.0)],
        RUN_TWICE,
        "after it was completed",
    ),
    "run again by another": (
        [journal_lines(*DONE), journal_lines(*DONE, run="b", start=2000.0)],
        RUN_TWICE,
        "again at 1970-01-01T00:33:20.100+00:00 in b",
    ),
    "run again over nothing": (
        [journal_lines("claimed", "new"), journal_lines(*DONE, run="b", start=2000.0)],
        RUN_TWICE,
        "has no known end",
    ),
    "run again over a planned redelivery": (
        [journal_lines(*DONE), journal_lines(RETRIED, *DONE[1:], start=2000.0)],
        RUN_TWICE,
        "after it was completed",
    ),
    "lost by the history": (
        [
            journal_lines(*DONE),
            journal_lines("claimed", ("new", {"history_lost": True}), "completed", "acknowledged", start=2000.0),
        ],
        RUN_TWICE,
        "the history had lost it",
    ),
    "taken over although completed": (
        [journal_lines(*DONE), journal_lines(ABANDONED, *DONE[1:], start=2000.0)],
        RUN_TWICE,
        "after it was completed",
    ),
    "decided although completed": (
        [journal_lines(*DONE), journal_lines(DECIDED, *DONE[1:], start=2000.0)],
        RUN_TWICE,
        "after it was completed",
    ),
    "acknowledged after a run that is not recorded": ([journal_lines("claimed", "new", "acknowledged")], UNRECORDED, "in a"),
    "acknowledged out of nothing": ([journal_lines("acknowledged")], UNRECORDED, "in a"),
    "acknowledged after a planned redelivery": (
        [journal_lines("claimed", "new", "released", "retrying", "acknowledged")],
        UNRECORDED,
        "in a",
    ),
    "never acknowledged": (
        [journal_lines("claimed", "new", "completed")],
        UNACKNOWLEDGED,
        "completed at 1970-01-01T00:16:40.200+00:00 in a",
    ),
}


@pytest.mark.parametrize("name", VIOLATIONS)
def test_each_violation_is_reported_with_its_kind(name: str) -> None:
    sequences, kind, expected_text = VIOLATIONS[name]
    report = run_check(*sequences)
    (finding,) = report.findings
    assert (finding.kind, finding.trigger, finding.id, finding.certain) == (kind, "t", "1", True)
    assert expected_text in finding.text
    assert not report.clean


def test_finding_just_before_kill_is_marked_uncertain() -> None:
    cut = run_check(journal_lines("claimed", "new", "completed"), closed=False)
    assert [(finding.kind, finding.certain) for finding in cut.findings] == [(UNACKNOWLEDGED, False)]
    assert cut.clean
    assert (cut.runs, cut.cut) == (1, 1)
    earlier = run_check(
        journal_lines("claimed", "new", "completed"), [{**journal_lines("new")[0], "id": "2", "time": 1003.0}], closed=False
    )
    assert [(finding.kind, finding.certain) for finding in earlier.findings] == [(UNACKNOWLEDGED, True)]


def test_dropped_lines_are_reported_and_malformed_lines_counted() -> None:
    dropped = {"time": 1.0, "run": "a", "event": "journal_dropped", "count": 7}
    check = JournalCheck()
    check.read([json.dumps(dropped), "{", "", "[]", '{"event": "new"}', "null"])
    report = check.report()
    assert [(finding.kind, finding.text) for finding in report.findings] == [
        (INCOMPLETE, "7 at 1970-01-01T00:00:01.000+00:00 in a: what follows may be missing")
    ]
    assert (report.lines, report.unreadable) == (5, 4)


def test_line_order_is_kept_when_clock_moves_backwards() -> None:
    lines = journal_lines(*DONE)
    for number, line in enumerate(lines):
        line["time"] -= number * 60.0
    assert run_check(lines).findings == []


def test_multiple_journals_are_merged_by_time() -> None:
    killed, second = journal_lines("claimed", "new"), journal_lines("in_doubt", "parked", "acknowledged", run="b", start=2000.0)
    assert run_check(second, killed).findings == []


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 2, 0)])
def test_rotated_files_can_be_read_in_any_order(order: tuple[int, ...]) -> None:
    """A shell expands `journal.jsonl*` with the newest file first."""
    whole = [{**line, "time": line["time"] + number, "id": str(number)} for number in range(30) for line in journal_lines(*DONE)]
    rotated = [whole[:41], whole[41:83], whole[83:]]
    report = run_check(*[rotated[index] for index in order])
    assert (report.findings, report.ids, report.runs) == ([], 30, 1)


@pytest.mark.parametrize(
    "text",
    [
        "[" * 100_000,
        '{"time": NaN, "run": "a"}',
        '{"time": 1e999, "run": "a"}',
        '{"time": 1e300, "run": "a"}',
        '{"time": "then", "run": "a"}',
        '{"time": {}, "run": "a"}',
    ],
    ids=lambda text: text[:25],
)
def test_invalid_line_is_counted_as_unreadable(text: str) -> None:
    check = JournalCheck()
    assert check.read([text, *map(json.dumps, journal_lines(*DONE))]) == 4
    assert check.report().unreadable == 1


def test_journal_passed_twice_is_read_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "journal.jsonl"
    path.write_text("".join(json.dumps(line) + "\n" for line in journal_lines(*DONE)))
    assert main(["history", "check", str(path), f"{tmp_path}/./journal.jsonl"]) == 0
    assert "1 journals, 4 lines" in capsys.readouterr().out


def test_check_command_prints_findings_and_sets_exit_code(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    good, bad = tmp_path / "good.jsonl", tmp_path / "bad.jsonl"
    good.write_text("".join(json.dumps(line) + "\n" for line in journal_lines(*DONE)))
    bad.write_text(
        "".join(json.dumps({**line, "id": "2\x1b[2J"}) + "\n" for line in journal_lines("claimed", "new", "acknowledged"))
    )
    assert main(["history", "check", str(good)]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == "clean"
    assert main(["history", "check", str(good), str(bad)]) == 1
    output = capsys.readouterr().out
    assert "acknowledged without a record: trigger t, id 2\\x1b[2J: at 1970" in output
    assert "2 journals, 7 lines, 1 processes (1 killed or still running), 2 ids" in output
    assert output.splitlines()[-1] == "1 findings"
    assert main(["history", "check", "--format", "json", str(bad)]) == 1
    assert json.loads(capsys.readouterr().out)["findings"][0]["kind"] == UNRECORDED
    assert main(["history", "check", str(tmp_path / "none.jsonl")]) == 2


@pytest.mark.slow
def test_check_needs_less_memory_than_the_journals_size():
    events = journal_lines("buffered", "claimed", "new", "completed", "acknowledged")
    usual = {"area": "trigger", "message_id": f"ID:{'0' * 36}", "delivery_count": 1, "attempt": 1}
    texts = [json.dumps(line | usual | {"id": f"order-{number}"}) for number in range(2000) for line in events]
    check = JournalCheck()
    tracemalloc.start()
    try:
        check.read(texts)
        assert check.report().ids == 2000
        assert tracemalloc.get_traced_memory()[1] < sum(map(len, texts))
    finally:
        tracemalloc.stop()
