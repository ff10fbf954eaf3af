"""Aggregates each trigger's metrics over the processes that run it. Not thread-safe."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.text import Json, as_text, short_name
from jmsclient.worker.status import TriggerStatus

STATE_PRECEDENCE = ("failed", "suspended", "disabled", "enabled")
"""If a trigger's state differs between processes, the state that comes first in this list is displayed."""
RATE_WINDOW = (0.5, 60.0)
"""A rate is computed only if the time between two readings of a trigger's message count is within this range of seconds."""


class TriggerMetrics:
    """Builds the rows of the trigger table, and stores each process's previous counts to compute rates."""

    def __init__(self) -> None:
        self._last_counts: dict[tuple[str, str], tuple[float, int, float | None]] = {}
        """Maps a process's run id and a trigger name to the process's uptime, the number of finished messages and their rate."""

    def rows(self, live_processes: Sequence[ProcessSnapshot]) -> list[Json]:
        """Return one row per trigger. The latencies are those of the slowest process."""
        process_statuses: dict[str, list[tuple[ProcessSnapshot, TriggerStatus]]] = defaultdict(list)
        counts = {}
        for process in live_processes:
            for trigger in process.status["triggers"]:
                process_statuses[trigger["name"]].append((process, trigger))
                key = process.status["run"], trigger["name"]
                counts[key] = self._updated_count(key, process.status["uptime"], trigger["finished"])
        self._last_counts = counts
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
        rates = [self._last_counts[process.status["run"], name][2] for process, _ in process_statuses]
        runs: list[Json] = [
            {
                "id": as_text(run["id"] or "(no id)"),
                "token": run["token"],
                "where": run["where"],
                "worker": process.name,
                "since": process.at - run["seconds"],
            }
            for process, trigger in process_statuses
            for run in trigger["long_runs"]
        ]
        losses = [process.at - age for process, status in process_statuses if (age := status.get("history_lost")) is not None]
        buffers = {str(each): each for status in statuses for each in status.get("read_ahead", ())}
        return {
            "key": name,
            "name": short_name(name),
            "destinations": [short_name(address) for address in worst_status["destinations"]],
            "state": worst_status["state"],
            "reason": worst_status["reason"],
            "processes": len(statuses),
            "processes_in_state": sum(status["state"] == worst_status["state"] for status in statuses),
            "concurrency": sum(status["concurrency"] for status in statuses),
            "running": sum(status["running"] for status in statuses),
            "kept": sum(status["kept"] for status in statuses),
            "taken": sum(status["taken"] for status in statuses),
            "read_ahead": list(buffers.values()) if buffers or all("read_ahead" in status for status in statuses) else None,
            "discarded": sum(status.get("discarded", 0) for status in statuses),
            "dead_lettered": sum(status.get("dead_lettered", 0) for status in statuses),
            "history_lost_at": max(losses, default=None),
            "median": max((status["median"] for status in statuses if status["median"] is not None), default=None),
            "p99": max((status["p99"] for status in statuses if status["p99"] is not None), default=None),
            "rate": None if set(rates) == {None} else sum(filter(None, rates)),
            "long_runs": sorted(runs, key=lambda run: run["since"]),
        }
