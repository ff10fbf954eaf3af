"""Aggregates each trigger's metrics over the processes that run it. Not thread-safe."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.replicas import election_fields
from jmsclient.operations.console.text import Json, as_text, short_name
from jmsclient.worker.status import TriggerStatus

STATE_PRECEDENCE = ("failed", "suspended", "disabled", "enabled")
"""If a trigger's state differs between processes, the state that comes first in this list is displayed."""
RATE_WINDOW = (0.5, 60.0)
"""A rate is computed only if the time between two readings of a trigger's message count is within this range of seconds."""
MIN_DUPLICATE_SAMPLE = 20
"""The minimum number of messages in a `_DuplicateSample`. A sample of fixed duration would miss a trigger with little traffic."""


@dataclass(frozen=True, slots=True)
class _DuplicateSample:
    """The latest messages that a trigger finished in one process, and its totals at their end."""

    finished: int = 0
    duplicates: int = 0
    total_finished: int = 0
    total_duplicates: int = 0

    def updated(self, status: TriggerStatus) -> _DuplicateSample:
        """Return the next sample if enough messages have finished since this one, or else this one."""
        finished = status["finished"] - self.total_finished
        if finished < MIN_DUPLICATE_SAMPLE:
            return self
        return _DuplicateSample(finished, status["duplicates"] - self.total_duplicates, status["finished"], status["duplicates"])


class TriggerMetrics:
    """Builds the rows of the trigger table, and stores each process's previous counts to compute rates."""

    def __init__(self) -> None:
        self._last_counts: dict[tuple[str, str], tuple[float, int, float | None]] = {}
        """Maps a process's run id and a trigger name to the process's uptime, the number of finished messages and their rate."""
        self._samples: dict[tuple[str, str], _DuplicateSample] = {}

    def rows(self, live_processes: Sequence[ProcessSnapshot]) -> list[Json]:
        """Return one row per trigger. The latencies are those of the slowest process."""
        process_statuses: dict[str, list[tuple[ProcessSnapshot, TriggerStatus]]] = defaultdict(list)
        counts = {}
        samples = {}
        for process in live_processes:
            for trigger in process.status["triggers"]:
                process_statuses[trigger["name"]].append((process, trigger))
                key = process.status["run"], trigger["name"]
                counts[key] = self._updated_count(key, process.status["uptime"], trigger["finished"])
                samples[key] = self._samples.get(key, _DuplicateSample()).updated(trigger)
        self._last_counts = counts
        self._samples = samples
        return [self._row(name, process_statuses[name]) for name in sorted(process_statuses, key=short_name)]

    def _updated_count(self, key: tuple[str, str], uptime: float, finished_count: int) -> tuple[float, int, float | None]:
        previous = last_uptime, last_finished, _ = self._last_counts.get(key, (0.0, 0, None))
        if uptime - last_uptime < RATE_WINDOW[0]:
            return previous
        return (
            uptime,
            finished_count,
            (finished_count - last_finished) / (uptime - last_uptime) if uptime - last_uptime <= RATE_WINDOW[1] else None,
        )

    def _row(self, name: str, process_statuses: list[tuple[ProcessSnapshot, TriggerStatus]]) -> Json:
        statuses = [trigger for _, trigger in process_statuses]
        worst_status = min(statuses, key=lambda status: STATE_PRECEDENCE.index(status["state"]))
        consuming = [status for status in statuses if status["role"] != "standby"]
        rates = [self._last_counts[process.status["run"], name][2] for process, _ in process_statuses]
        samples = [self._samples[process.status["run"], name] for process, _ in process_statuses]
        losses = [process.at - age for process, status in process_statuses if (age := status["history_lost"]) is not None]
        buffers = {str(each): each for status in statuses for each in status["read_ahead"]}
        suspensions = (as_text(text) for status in statuses if (text := status["suspension"]))
        return {
            "key": name,
            "name": short_name(name),
            "destinations": [short_name(address) for address in worst_status["destinations"]],
            "state": worst_status["state"],
            "reason": worst_status["reason"],
            "suspension": next(suspensions, None),
            "processes": len(statuses),
            "processes_in_state": sum(status["state"] == worst_status["state"] for status in statuses),
            "processes_enabled": sum(status["state"] == "enabled" for status in statuses),
            "receiving": [process.name for process, status in process_statuses if _is_receiving(status)],
            "state_text": _describe_state(worst_status["state"], statuses),
            **election_fields(process_statuses),
            "concurrency": sum(status["concurrency"] for status in consuming or statuses[:1]),
            "running": sum(status["running"] for status in statuses),
            "kept": sum(status["kept"] for status in statuses),
            "taken": sum(status["taken"] for status in statuses),
            "read_ahead": list(buffers.values()),
            "discarded": sum(status["discarded"] for status in statuses),
            "duplicates": sum(status["duplicates"] for status in statuses),
            "sample": {"finished": sum(each.finished for each in samples), "duplicates": sum(each.duplicates for each in samples)},
            "dead_lettered": sum(status["dead_lettered"] for status in statuses),
            "history_lost_at": max(losses, default=None),
            "median": max((status["median"] for status in statuses if status["median"] is not None), default=None),
            "p99": max((status["p99"] for status in statuses if status["p99"] is not None), default=None),
            "rate": None if set(rates) == {None} else sum(filter(None, rates)),
            "long_runs": _run_rows(process_statuses, "long_runs"),
            "freed_runs": _run_rows(process_statuses, "freed_runs"),
            "in_doubt": policies.pop() if len(policies := {status["in_doubt"] for status in statuses}) == 1 else None,
        }


def _run_rows(
    process_statuses: list[tuple[ProcessSnapshot, TriggerStatus]], kind: Literal["long_runs", "freed_runs"]
) -> list[Json]:
    runs: list[Json] = [
        {
            "id": as_text(run["id"] or "(no id)"),
            "token": run["token"],
            "where": run["where"],
            "worker": process.name,
            "since": process.at - run["seconds"],
        }
        for process, trigger in process_statuses
        for run in trigger[kind]
    ]
    return sorted(runs, key=lambda run: run["since"])


def _is_receiving(status: TriggerStatus) -> bool:
    return status["state"] == "enabled" and status["role"] != "standby"


def _describe_state(state: str, statuses: Sequence[TriggerStatus]) -> str:
    count = sum(status["state"] == state for status in statuses)
    return state if count == len(statuses) else f"{state} in {count} of {len(statuses)} workers"
