"""The gauges that operators alert on: messages In Doubt and the longest running handler."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, wait
from weakref import WeakKeyDictionary

from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.exporters.totals import HasTriggers
from jmsclient.history.contract import DocumentHistory
from jmsclient.trigger.running import RunningTrigger

GAUGES = {
    "in_doubt.messages": ("{message}", "Parked messages that wait for a decision"),
    "in_doubt.oldest": ("s", "Seconds since the oldest undecided message was parked"),
    "handler.longest": ("s", "Seconds for which the oldest handler call has been running"),
}
"""Unit and description by name."""
QUERY_TIMEOUT = 2.0
REFRESH_INTERVAL = 10.0
"""Seconds for which a result is reused, because the query reads every parked message."""


class _InDoubtQuery:
    """Runs on its own thread, so that an unresponsive history cannot make a scrape time out."""

    def __init__(self, history: DocumentHistory, trigger: str) -> None:
        def run() -> dict[str, float]:
            ages = [one.age for one in history.in_doubt(trigger)]
            return {"in_doubt.messages": len(ages), "in_doubt.oldest": max(ages, default=0.0)}

        self._started = time.monotonic()
        self._result: Future[dict[str, float]] = Future()
        call_on_daemon("jmsclient-gauges", run, self._result.set_result, self._result.set_exception)

    @property
    def expired(self) -> bool:
        return self._result.done() and time.monotonic() - self._started >= REFRESH_INTERVAL

    def values(self) -> dict[str, float]:
        """Return nothing if the query failed or is late, because a zero would resolve an alert."""
        done, _ = wait([self._result], max(0.0, self._started + QUERY_TIMEOUT - time.monotonic()))
        return self._result.result() if done and self._result.exception() is None else {}


_lock = threading.Lock()
_queries: WeakKeyDictionary[RunningTrigger, _InDoubtQuery] = WeakKeyDictionary()


def gauges(worker: HasTriggers) -> dict[str, dict[str, float]]:
    """Return the available `GAUGES` by trigger. Waits at most `QUERY_TIMEOUT` for the histories. Thread-safe."""
    triggers = dict(worker.triggers)
    queries = {name: _query(trigger) for name, trigger in triggers.items()}
    found = {}
    for name, query in queries.items():
        longest = max((seconds for _, seconds in triggers[name].running_for(0)), default=0.0)
        found[name] = {"handler.longest": longest, **(query.values() if query else {})}
    return found


def _query(trigger: RunningTrigger) -> _InDoubtQuery | None:
    history = trigger.declaration.history
    if history is None:
        return None
    with _lock:
        if trigger not in _queries or _queries[trigger].expired:
            _queries[trigger] = _InDoubtQuery(history, trigger.declaration.name)
        return _queries[trigger]
