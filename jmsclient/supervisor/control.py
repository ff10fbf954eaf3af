"""The control socket of `--workers`: forwards a request to each child that has the trigger, and merges the responses.

A console in another process reaches the children through the history, bypassing the parent. Each child therefore reports such a
request to the parent first, so that it also applies to children that start later. Rules TR-59, OP-7, OP-10.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any

from jmsclient.errors import StoreError
from jmsclient.exporters.totals import COUNTERS
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.worker.control import TriggerRequest
from jmsclient.worker.control_socket import SOCKET_TIMEOUT, call
from jmsclient.worker.status import OperatorRequest

TriggerSummary = dict[str, Any]
"""A trigger's state and counters, in the format that `worker.control` returns."""


def remember_request(slots: Sequence[ProcessSlot], request: OperatorRequest) -> dict[str, Any]:
    """Record the request in each slot that runs its trigger, so that it applies to restarted children. Return an empty response."""
    for slot in slots:
        if request["trigger"] in slot.assignment.triggers:
            slot.remember(request["act"], [request["trigger"]])
    return {}


def pass_to_parent(assignment: Assignment, request: OperatorRequest) -> None:
    """Forward a request to this child's parent, which applies it to children that start later."""
    with suppress(StoreError):  # an unresponsive parent must not prevent the operator's request
        if assignment.socket_prefix:
            call(assignment.parent_socket, dict(request), SOCKET_TIMEOUT)


def forward_to_children(slots: Sequence[ProcessSlot], message: Any) -> dict[str, Any]:
    """Forward a control request to all children concurrently, and merge their responses.

    Raises:
        StoreError: A running child did not receive a state change.
    """
    request = TriggerRequest.read(message, list(dict.fromkeys(name for slot in slots for name in slot.assignment.triggers)))
    with ThreadPoolExecutor(len(slots), "jmsclient-control") as threads:
        futures = [threads.submit(_forward, request, slot) for slot in slots]
    summaries = [summary for future in futures for summary in future.result()]
    return {
        "triggers": [_merge_summaries([summary for summary in summaries if summary["name"] == name]) for name in request.triggers]
    }


def _forward(request: TriggerRequest, slot: ProcessSlot) -> list[TriggerSummary]:
    names = [name for name in request.triggers if name in slot.assignment.triggers]
    slot.remember(request.do, names)
    if not names or slot.child is None:
        return [_unreachable_summary(slot, name, "waits for its restart") for name in names]
    try:
        return replace(request, triggers=names).send(slot.assignment.socket("control"), SOCKET_TIMEOUT)
    except StoreError as error:
        if request.do == "list":
            return [_unreachable_summary(slot, name, "does not answer") for name in names]
        text = f"{request.do} has not reached process {slot.number}, which may be starting or waiting for its broker; try again"
        raise StoreError(text) from error


def _unreachable_summary(slot: ProcessSlot, name: str, reason: str) -> TriggerSummary:
    return {
        "name": name,
        "destination": None,
        "state": slot.assignment.triggers[name],
        "running": False,
        "reason": f"process {slot.number} {reason}",
        "counters": dict.fromkeys(COUNTERS, 0),
        "read_ahead": [],
        "discarded": 0,
    }


def _merge_summaries(parts: list[TriggerSummary]) -> TriggerSummary:
    """Merge one trigger's summaries from all processes.

    Add up the counters. Take the other fields from a process in which the trigger is not running, if there is one.
    """
    counters = {name: sum(part["counters"][name] for part in parts) for name in COUNTERS}
    discarded = sum(part["discarded"] for part in parts)
    return {**min(parts, key=lambda part: part["running"]), "counters": counters, "discarded": discarded}
