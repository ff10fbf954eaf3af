"""Counts outbox messages for the console, and finds, retries and drops the refused ones (TR-82, OP-11)."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import asdict
from functools import cache

from jmsclient.concurrency.queries import CachedQuery
from jmsclient.destination import Destination, with_display_names
from jmsclient.history.outbox import APPLICATION, OutboxBacklog, OutboxQueue, OutboxStore, with_delayed
from jmsclient.operations.action_results import DONE, ActionResult, refused
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MAX_LISTED_KEYS, MessageKey, digest
from jmsclient.operations.console.polled_query import MAX_TTL, MIN_TTL
from jmsclient.operations.console.text import Json, as_text, short_name
from jmsclient.operations.refused_messages import (
    Refusal,
    oldest_refusal_time,
    redirect,
    refusals_in,
    release_followers,
    restart_times_to_live,
)
from jmsclient.outbox.brokers import brokers_of, without_brokers
from jmsclient.worker.stranded_messages import by_trigger_and_broker, describe_stranded, is_stranded, relaying_workers

REFUSED = "refused"
"""The kind of a refused message's key, and its state."""
TTL_PER_COUNTING_SECOND = 20
"""Seconds to reuse a count of delayed messages per second that it took. An SQL store reads an index entry for each message."""
TTL_PER_SCANNING_SECOND = 200
"""Seconds to reuse a store's list of triggers per second that it took."""
SCAN_TIMEOUT = 0.05
"""Seconds for which the overview waits for a new list of triggers, before it uses the previous one."""


class _StoredTriggers:
    """The triggers that have messages in a store, including those of no known worker. Redis scans all its keys for them."""

    def __init__(self, store: OutboxStore) -> None:
        self._store = store
        self._triggers: list[str] = []
        self._query = CachedQuery(self._scan, max_age=0)

    def latest(self, *, has_workers: bool) -> list[str]:
        """Return the result of the last scan. Wait for it only without workers, which report stranded messages themselves."""
        run = self._query.refresh()
        if not has_workers or run.wait(SCAN_TIMEOUT):
            run.future.result()
        return self._triggers

    def _scan(self) -> None:
        started = time.monotonic()
        self._query.max_age = 0  # so that a failed scan is repeated
        self._triggers = self._store.triggers()
        self._query.max_age = TTL_PER_SCANNING_SECOND * (time.monotonic() - started)


class OutboxCounts:
    """Counts the unsent messages for the overview. Use it from one thread at a time."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._delayed: dict[tuple[OutboxStore, str], tuple[float, dict[str, tuple[int, float]]]] = {}
        """The expiry time and result of the last `count_delayed`, by store and trigger."""
        self._stored_triggers = cache(_StoredTriggers)

    def rows(self, triggers: Collection[str]) -> list[Json]:
        """Return a row per outbox queue. `triggers` are always checked, and others less often. Raises HistoryUnavailableError."""
        # Remove duplicates, because two outbox stores may use the same tables.
        unique = {
            OutboxQueue(backlog.trigger, backlog.destination): (store, backlog)
            for store in self._deployment.outboxes()
            for trigger in {APPLICATION, *triggers, *self._stored_triggers(store).latest(has_workers=bool(triggers))}
            for backlog in self._backlog(store, trigger)
        }
        advice = self._advice_for_stranded(unique.values())
        return [
            asdict(backlog)
            | {
                "destination": without_brokers(queue.destination),
                "brokers": brokers_of(queue.destination),
                "stranded": advice.get(backlog),
                "name": short_name(without_brokers(queue.destination)),
                "trigger_name": short_name(queue.trigger),
                "refused_since": oldest_refusal_time(store, queue) if backlog.refused else None,
            }
            for queue, (store, backlog) in sorted(unique.items())
        ]

    def _advice_for_stranded(self, backlogs: Collection[tuple[OutboxStore, OutboxBacklog]]) -> dict[OutboxBacklog, str]:
        """Return a text for each backlog that no running worker will send."""
        if all(backlog.trigger == APPLICATION for _, backlog in backlogs):
            return {}
        histories = self._deployment.histories().values()
        workers = [worker for history in histories for worker in relaying_workers(history, self._deployment.local_relays())]
        advice: dict[OutboxBacklog, str] = {}
        for history in histories:
            stranded = [backlog for store, backlog in backlogs if store is history.outbox and is_stranded(backlog, workers)]
            for group in by_trigger_and_broker(stranded).values():
                advice |= dict.fromkeys(group, as_text(describe_stranded(history, group)))
        return advice

    def _backlog(self, store: OutboxStore, trigger: str) -> list[OutboxBacklog]:
        started = time.monotonic()
        expiry, delayed = self._delayed.get((store, trigger), (started, {}))
        if expiry <= started:
            delayed = store.count_delayed(trigger)
            if (seconds := time.monotonic() - started) > MIN_TTL / TTL_PER_COUNTING_SECOND:
                self._delayed[store, trigger] = started + min(MAX_TTL, TTL_PER_COUNTING_SECOND * seconds), delayed
        return with_delayed(trigger, store.backlog(trigger), delayed, time.time())


def refusals_by_key(deployment: Deployment) -> dict[MessageKey, Refusal]:
    """Return the oldest refused messages of each outbox queue. Two stores on the same tables yield each message once."""
    refusals = (refusal for store in deployment.outboxes() for refusal in refusals_in(store, MAX_LISTED_KEYS))
    return {key_of(refusal): refusal for refusal in refusals}


def key_of(refusal: Refusal) -> MessageKey:
    stored = refusal.stored
    return MessageKey(REFUSED, refusal.uuid, stored.queue.trigger, digest((stored.queue, stored.position, refusal.destination)))


def group_of(refusal: Refusal) -> str:
    """Return the id of the group of messages that have the same sender and destination."""
    return digest((refusal.stored.queue.trigger, refusal.destination))


def reason_of(refusal: Refusal) -> str:
    return as_text(with_display_names(refusal.stored.reason))


def group_rows(refusals: dict[MessageKey, Refusal], count_held: Callable[[Iterable[Refusal]], int]) -> list[Json]:
    """Return one row per group, largest first. A row lists its keys, so that a bulk action covers only what the operator saw."""
    groups: dict[str, dict[MessageKey, Refusal]] = {}
    for key, refusal in refusals.items():
        groups.setdefault(group_of(refusal), {})[key] = refusal
    largest_first = sorted(groups.items(), key=lambda group: -len(group[1]))
    return [_group_row(name, members) | {"held": count_held(members.values())} for name, members in largest_first]


def _group_row(name: str, members: dict[MessageKey, Refusal]) -> Json:
    first = next(iter(members.values()))
    ((text, text_count),) = Counter(map(reason_of, members.values())).most_common(1)
    return {
        "reason": name,
        "destination": short_name(first.destination),
        "trigger": short_name(first.stored.queue.trigger),
        "count": len(members),
        "text": text,
        "text_count": text_count,
        "first": first.stored_at,
        "keys": list(map(str, members)),
    }


def resolve_refusals(
    deployment: Deployment, keys: Collection[MessageKey], *, retry: bool, target: Destination | None
) -> Iterator[tuple[MessageKey, ActionResult]]:
    """Retry or drop those of the messages that are still refused. Yield the result of each."""
    selected = {key: refusal for key, refusal in refusals_by_key(deployment).items() if key in keys}
    if retry:
        restart_times_to_live(selected.values())
    unreadable = {refusal for refusal, held in redirect(selected.values(), target) if held is None} if target else set()
    resolved = []
    for key, refusal in selected.items():
        if refusal in unreadable:
            yield key, refused("it is unreadable, so its destination cannot be changed")
        elif refusal.resolve(retry=retry):
            resolved.append(refusal)
            yield key, DONE
    release_followers(resolved)
