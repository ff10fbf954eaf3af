"""Describes the recorded steps of a parked message for the console (TR-87)."""

from __future__ import annotations

import json

from jmsclient.history import DocumentHistory, ParkedMessage, Step
from jmsclient.history.step_decisions import steps_of
from jmsclient.history.step_notes import is_rejection
from jmsclient.operations.console.decisions import step_version
from jmsclient.operations.console.text import Json, as_text
from jmsclient.operations.shown_steps import shown_steps


def step_fields(history: DocumentHistory, parked: ParkedMessage, *, with_results: bool) -> Json:
    """Return the message's `recorded_steps`, if it has any. A result is JSON text, and is as confidential as a body."""
    steps = steps_of(history, parked)
    rows = [_row(step, with_results) | {"seen": step_version(parked, step)} for step in shown_steps(steps)]
    fields: Json = {"recorded_steps": rows, "omitted_steps": len(steps) - len(rows)} if rows else {}
    unfinished = [step for step in steps if step.state == "unfinished"]
    has_no_call_under_way = bool(unfinished) and all(step.is_uncalled for step in unfinished)
    return fields | {"advice": None} if has_no_call_under_way else fields


def _row(step: Step, with_result: bool) -> Json:
    has_result = with_result and step.result is not None
    return {
        "name": step.name,
        "state": step.state,
        "result": as_text(json.dumps(step.result, ensure_ascii=False)) if has_result else None,
        "at": step.at,
        "decided_by": step.decided_by and as_text(step.decided_by),
        "note": step.note and as_text(step.note),
        "lookup_answer": step.lookup_answer and as_text(step.lookup_answer),
        "refusal": step.refusal and as_text(step.refusal),
        "needs_result": step.needs_result,
        "is_uncalled": step.is_uncalled,
        "has_returned": step.has_returned,
        "is_rejected": is_rejection(step.note),
    }
