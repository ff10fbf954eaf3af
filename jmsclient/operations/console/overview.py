"""Builds the console's overview: problems, destinations, triggers, workers, histories and recent events (OP-9).

The broker, the histories and the processes are each queried about once per second, regardless of the number of viewers or messages.
An unresponsive source is reported as a problem, and the other sources are still shown. Thread-safe.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict

from jmsclient.destination import with_display_names
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import latest_warnings
from jmsclient.history.outbox import APPLICATION
from jmsclient.operations.console.dead_letter_index import BrokerCounts, DeadLetterIndex
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.destinations import DestinationMetrics
from jmsclient.operations.console.outbox import OutboxCounts
from jmsclient.operations.console.ownership import Ownership
from jmsclient.operations.console.parked_census import take_census
from jmsclient.operations.console.polled_query import PolledQuery
from jmsclient.operations.console.problems import Problem, checked_sources, find_problems, headline_of, unknown_parts
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.processes import WorkerProcesses
from jmsclient.operations.console.text import Json
from jmsclient.operations.console.triggers import TriggerMetrics

REFRESH_TIMEOUT = 0.4
"""Seconds to wait for a refresh before the previous result is used."""
MAX_LOG_LINES = 8


class Overview:
    """Collects the data for the overview. `triggers` holds the names of all triggers seen so far."""

    def __init__(
        self,
        deployment: Deployment,
        processes: WorkerProcesses,
        destinations: DestinationMetrics,
        letters: DeadLetterIndex,
        ownership: Ownership,
    ) -> None:
        self.triggers: frozenset[str] = frozenset()
        self._started = time.monotonic()
        self._deployment = deployment
        self._processes = processes
        self._destinations = destinations
        self._letters = letters
        self._ownership = ownership
        self._direct_snapshots = PolledQuery(processes.query_directly)
        self._heartbeats = PolledQuery(self._watch_heartbeats)
        self._history = PolledQuery(self._query_histories)
        outbox_counts = OutboxCounts(deployment)
        self._outbox = PolledQuery(lambda: outbox_counts.rows(self.triggers))
        self._broker = PolledQuery(destinations.sample)
        self._lock = threading.Lock()  # guards `_trigger_metrics` and `_first_seen`; never held while waiting
        self._trigger_metrics = TriggerMetrics()
        self.sources: dict[str, list[str]] = {}
        """The addresses that each trigger consumes."""
        self._first_seen: dict[str, float] = {}

    def now(self, text: str, actions: Iterable[tuple[float, str]]) -> Json:
        """Return the overview.

        Args:
            text: Only destinations whose name contains this text are listed.
            actions: The time and description of each recent console action.
        """
        if self._destinations.add_filter(text):
            self._broker.expire()
        self._history.refresh()
        processes, processes_error = self.processes()
        self._outbox.refresh()
        rows_or_error = self._broker.result_or_error(REFRESH_TIMEOUT)
        history = self._history.result_or_error(REFRESH_TIMEOUT)
        rows = {} if isinstance(rows_or_error, str) else rows_or_error
        history = {"error": history} if isinstance(history, str) else history
        outbox = self._outbox.result_or_error(REFRESH_TIMEOUT)
        if not isinstance(outbox, str):
            self._destinations.add_outgoing(backlog["destination"] for backlog in outbox)
        total, addresses = self._destinations.matching(text)
        dead_letters, is_exact = self._count_dead_letters(rows, processes)
        view = {
            "at": time.time(),
            "name": self._deployment.name,
            "service": self._ownership.service,
            "counts": {
                "in_doubt": history.get("in_doubt"),
                "dead_letter": dead_letters,
                "refused": None if isinstance(outbox, str) else sum(backlog["refused"] for backlog in outbox),
            },
            "dead_letters_exact": is_exact,
            "dead_letters_since": self._letters.first_failure,
            "commonest_reason": self._letters.largest_group,
            "dead_letters_by_owner": None if dead_letters is None else self._letters.by_owner(dead_letters),
            "destinations": {
                "total": total,
                "items": [
                    rows[address] | {"used": self._destinations.is_used(address)} for address in addresses if address in rows
                ],
                "error": rows_or_error if isinstance(rows_or_error, str) else None,
            },
            "workers": [_worker_row(process) for process in processes],
            "workers_error": processes_error,
            "history": history,
            "outbox": {"items": [], "error": outbox} if isinstance(outbox, str) else {"items": outbox, "error": None},
            "log": _recent_events(processes, [*actions, *self._local_warnings()]),
        }
        return self._add_problems(view, processes, list(rows.values()))

    def processes(self) -> tuple[list[ProcessSnapshot], str | None]:
        """Return the processes, live ones first, and the reason why the list may be incomplete.

        This also records the processes' triggers and destinations.
        """
        self._direct_snapshots.refresh()
        heartbeats = self._heartbeats.result_or_error(REFRESH_TIMEOUT)
        direct_snapshots, failures = self._direct_processes()
        if isinstance(heartbeats, str):
            failures = [heartbeats, *failures]
            heartbeats = {}
        snapshots = sorted((heartbeats | direct_snapshots).values(), key=lambda process: (process.state != "alive", process.name))
        self._record_triggers(snapshots)
        return snapshots, "; ".join(failures) or None

    def outbox_triggers(self) -> set[str]:
        """Return the triggers that may have outbox messages, without a scan of the stores. Raises HistoryUnavailableError."""
        rows = self._outbox.result_or_error(REFRESH_TIMEOUT)
        if isinstance(rows, str):
            raise HistoryUnavailableError(rows)
        return {APPLICATION, *self.triggers, *(row["trigger"] for row in rows)}

    def sample(self) -> None:
        """Sample the destinations, so that the charts advance while the console has no viewers."""
        self._record_triggers(list(self._direct_processes()[0].values()))
        self._broker.expire()
        self._broker.refresh()

    def expire(self) -> None:
        """Make the next overview query all sources again, because an action may have changed them."""
        self._destinations.expire()
        for query in (self._direct_snapshots, self._heartbeats, self._history, self._outbox, self._broker):
            query.expire()

    def _direct_processes(self) -> tuple[dict[str, ProcessSnapshot], list[str]]:
        result = self._direct_snapshots.result_or_error(REFRESH_TIMEOUT)
        return ({}, [result]) if isinstance(result, str) else result

    def _record_triggers(self, processes: Sequence[ProcessSnapshot]) -> None:
        statuses = [trigger for process in processes for trigger in process.status["triggers"]]
        self.triggers |= {trigger["name"] for trigger in statuses}
        self.sources = self.sources | {trigger["name"]: trigger["destinations"] for trigger in statuses}
        if self._destinations.add_destinations(process.status for process in processes):
            self._broker.expire()

    def _add_problems(self, view: Json, processes: Sequence[ProcessSnapshot], destinations: list[Json]) -> Json:
        alive = [item for item in processes if item.state == "alive"]
        with self._lock:
            view["triggers"] = list(map(self._with_history, self._trigger_metrics.rows(alive)))
            problems = find_problems(view, destinations)
            start_times = self._first_seen = self._start_times(problems, view["at"])
        view["unknown"] = unknown_parts(view, destinations)
        view["headline"], view["summary"] = headline_of(view, problems)
        rows = [asdict(item) | {"since": start_times[item.key], "since_known": bool(item.since)} for item in problems]
        return view | {"problems": rows, "checked": checked_sources(view, destinations)}

    def _with_history(self, trigger: Json) -> Json:
        return trigger | {"has_history": self._deployment.has_history(trigger["key"])}

    def _start_times(self, problems: Sequence[Problem], now: float) -> dict[str, float]:
        """Return the start time of each problem by its key, or else the time at which the console first saw the problem."""
        return {problem.key: problem.since or self._first_seen.get(problem.key) or now for problem in problems}

    def _local_warnings(self) -> list[tuple[float, str]]:
        """Return the time and text of this process's recent warnings.

        A supervisor reports no worker status, so this is the only source of its warnings about child processes.
        """
        return [(time.time() - age, text) for age, text in latest_warnings() if age <= time.monotonic() - self._started]

    def _count_dead_letters(self, rows: dict[str, Json], processes: Sequence[ProcessSnapshot]) -> tuple[int | None, bool]:
        """Return the number of dead letters, or None if it is unknown, and whether it is exact instead of a lower bound."""
        queues = [row for row in rows.values() if row["role"] == "errors"]
        is_exact = bool(queues) and all(row["messages_current"] is not None for row in queues)
        total: int = sum(row["messages_current"] or row["messages_at_least"] or 0 for row in queues)
        received = sum(row["messages_received"] or 0 for row in queues)  # not every broker reports it
        sent = sum(trigger["dead_lettered"] for process in processes for trigger in process.status["triggers"])
        held = sum(row["messages_pending"] or 0 for row in queues)
        self._letters.observe(BrokerCounts(total, received + sent, held) if is_exact else None)
        if not total and not is_exact:
            return None, False
        self._letters.refresh_if_small(total, received + sent)
        return total, is_exact

    def _watch_heartbeats(self) -> dict[str, ProcessSnapshot]:
        heartbeats = self._processes.from_heartbeats()
        direct_snapshots, _ = self._direct_processes()
        # Request more frequent heartbeats only if some process cannot be queried directly.
        if not direct_snapshots or heartbeats.keys() - direct_snapshots.keys():
            self._processes.watch()
        return heartbeats

    def _query_histories(self) -> Json:
        self._ownership.read_names()
        items = []
        for name, history in self._deployment.histories().items():
            started = time.monotonic()
            history.lookup_many("probe", [("probe", "probe")])
            items.append({"name": name, "seconds": time.monotonic() - started})
        census = take_census((history for history in self._deployment.parking_histories() if history.durable), self.triggers)
        return {
            "items": items,
            "in_doubt": census.in_doubt,
            "in_doubt_exact": census.exact,
            "in_doubt_since": time.time() - census.oldest,
            "needing_person": census.needing_person,
            "rerunning": census.rerunning,
            "followers": census.followers,
            "in_doubt_unread": census.unread,
            "parked": census.rows(),
            "error": None,
        }


def _worker_row(process: ProcessSnapshot) -> Json:
    status = process.status
    return {
        "key": status["run"],
        "name": process.name,
        "state": process.state,
        "connected": status["connected"],
        "started": process.at - status["uptime"],
        "heard": process.at,
        "problems": status["problems"],
        "running": sum(trigger["running"] for trigger in status["triggers"]),
        "taken": sum(trigger["taken"] for trigger in status["triggers"]),
    }


def _recent_events(processes: Sequence[ProcessSnapshot], actions: Iterable[tuple[float, str]]) -> list[Json]:
    lines = list(actions)
    for process in processes:
        lines.append((process.at - process.status["uptime"], f"Worker {process.name} started."))
        lines += [(process.at - age, text) for age, text in process.status["warnings"]]
        if process.state == "dead":
            lines.append((process.at, f"Worker {process.name} died."))
    newest = {with_display_names(text): at for at, text in sorted(lines)}
    return [{"at": newest[text], "text": text} for text in sorted(newest, key=newest.__getitem__, reverse=True)[:MAX_LOG_LINES]]
