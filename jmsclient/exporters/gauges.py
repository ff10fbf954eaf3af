"""The gauges that operators alert on: messages In Doubt, the longest running handler, and a history's data loss."""

from __future__ import annotations

import threading
from functools import partial
from weakref import WeakKeyDictionary

from jmsclient.concurrency.queries import CachedQuery, QueryRun
from jmsclient.exporters.totals import HasTriggers
from jmsclient.exporters.unmatched_messages import UnmatchedMessages
from jmsclient.history.document_history import DocumentHistory
from jmsclient.trigger.reruns.counts import parked_counts
from jmsclient.trigger.reruns.scope import rerun_scope
from jmsclient.trigger.reruns.watch import RerunWatch
from jmsclient.trigger.running import RunningTrigger

GAUGES = {
    "in_doubt.messages": ("{message}", "Parked messages in doubt, except followers; may be an estimate above 10,000"),
    "in_doubt.needing_person": ("{message}", "Parked messages that the worker cannot finish, or whose reruns get no further"),
    "in_doubt.followers": ("{message}", "Messages that wait in the history behind a parked one with their order key"),
    "in_doubt.oldest": ("s", "Seconds since the oldest message in doubt was parked"),
    "handler.longest": ("s", "Seconds for which the oldest handler call has been running"),
    "replica.active": ("", "1 in the active replica of a trigger that elects one, and 0 in the others"),
    "history.lost": ("", "1 while the history is cautious after a data loss; parked and outbox messages may be gone"),
}
"""The unit and description of each gauge."""
QUERY_TIMEOUT = 2.0
REFRESH_INTERVAL = 10.0
"""Seconds for which the In Doubt gauges are cached, so that frequent scrapes do not load the history."""

_lock = threading.Lock()
_queries: WeakKeyDictionary[RunningTrigger, CachedQuery[dict[str, float]]] = WeakKeyDictionary()


def gauges(worker: HasTriggers) -> dict[str, dict[str, float]]:
    """Return the available `GAUGES` by trigger. Waits at most `QUERY_TIMEOUT` for the histories. Thread-safe."""
    triggers = dict(worker.triggers)
    queries = {name: _refresh(trigger) for name, trigger in triggers.items()}
    values = {}
    for name, query in queries.items():
        values[name] = {"handler.longest": max((seconds for _, seconds in triggers[name].running_for(0)), default=0.0)}
        if (role := triggers[name].role) is not None:  # a holder that cannot renew its lease knows no active replica
            values[name]["replica.active"] = float(role == "active" and triggers[name].active_replica is not None)
        if query is not None:
            values[name]["history.lost"] = float(triggers[name].history_loss_age is not None)
        # Omit the gauges of a failed or late query, because reporting zero would wrongly clear an alert.
        if query is not None and query.wait(QUERY_TIMEOUT) and query.future.exception() is None:
            values[name] |= query.future.result()
    return values


def _refresh(trigger: RunningTrigger) -> QueryRun[dict[str, float]] | None:
    """Refresh the trigger's In Doubt gauges in the background, so that an unresponsive history cannot make a scrape time out.

    Return None if the trigger has no history.
    """
    history = trigger.declaration.history
    if history is None:
        return None
    with _lock:
        if trigger not in _queries:
            name = trigger.declaration.name
            unmatched = UnmatchedMessages(
                history, name, trigger.declaration.selector, trigger.record, rerun_scope(trigger.declaration)
            )
            query = partial(_in_doubt, history, name, trigger.reruns, unmatched)
            _queries[trigger] = CachedQuery(query, max_age=REFRESH_INTERVAL, thread_name="jmsclient-gauges")
        return _queries[trigger].refresh()


def _in_doubt(history: DocumentHistory, trigger: str, watch: RerunWatch | None, unmatched: UnmatchedMessages) -> dict[str, float]:
    """Count the undecided messages, and the decided ones that no worker will take."""
    undecided, left_over = history.count_parked(trigger), unmatched.find()
    oldest = max([undecided.oldest, *(parked.age for parked in left_over)])
    if (counts := parked_counts(undecided.messages, watch)) is None:  # the worker has just started
        return {"in_doubt.oldest": oldest}
    decided = sum(not parked.abandoned for parked in left_over)  # an abandoned run is among the undecided messages
    return {
        "in_doubt.messages": counts.in_doubt + decided,
        "in_doubt.oldest": oldest,
        "in_doubt.needing_person": min(counts.needing_person + len(left_over), counts.in_doubt + decided),
        "in_doubt.followers": counts.followers,
    }
