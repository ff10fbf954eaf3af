"""Finds the outbox messages that no running worker will send.

A worker relays only the triggers that it declares with an outbox, and only the messages for its own broker. Removing a trigger or
its outbox, or changing the broker's address, therefore strands the unsent messages.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError, printable
from jmsclient.events import emit
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.notices import HEARTBEATS, Notice
from jmsclient.history.outbox import APPLICATION, OutboxBacklog
from jmsclient.history.suggestions import outbox_command
from jmsclient.outbox.brokers import brokers_of, is_for
from jmsclient.outbox.relay import Relay
from jmsclient.worker.status import process_state
from jmsclient.worker.watcher_thread import WatcherThread

CHECK_INTERVAL = 60.0
SIBLING_DELAY = 5.0
"""Seconds before the first check in a child of `--workers`, so that the other children have posted their heartbeats."""
START_TIMEOUT = 1.0
"""Seconds for which the start waits for the first check, which scans the keys of a Redis."""
MAX_LIST_LENGTH = 300


class RelayingWorker(NamedTuple):
    """A live worker's broker addresses, and the triggers whose outboxes it relays."""

    brokers: Collection[str]
    outboxes: Collection[str]


def relaying_workers(history: DocumentHistory, local_relays: Iterable[Relay]) -> list[RelayingWorker]:
    """Return the workers that relay from a history, including this process's. Raises HistoryUnavailableError."""
    heartbeats = [] if history.notices is None else history.notices.read(HEARTBEATS)
    own = [RelayingWorker(relay.brokers or (), relay.triggers) for relay in local_relays if relay.store is history.outbox]
    return [*own, *filter(None, map(_live_worker, heartbeats))]


def is_stranded(backlog: OutboxBacklog, workers: Iterable[RelayingWorker]) -> bool:
    """Return whether none of the workers sends these messages. Application code's messages may have a relay outside any worker."""
    return backlog.trigger != APPLICATION and not any(
        backlog.trigger in worker.outboxes and is_for(backlog.destination, worker.brokers) for worker in workers
    )


def describe_stranded(history: DocumentHistory, backlogs: Sequence[OutboxBacklog]) -> str:
    """Return the number of these messages of one trigger and broker, and the command that sends them."""
    count = sum(backlog.waiting + backlog.refused + backlog.held + backlog.delayed for backlog in backlogs)
    brokers = printable(", ".join(brokers_of(backlogs[0].destination)), MAX_LIST_LENGTH)
    return (
        f"trigger {display_name(backlogs[0].trigger)!r} has {count:,} unsent outbox {'message' if count == 1 else 'messages'}"
        f"{f' for the broker at {brokers}' if brokers else ''}, which no running worker will send; start a worker with that "
        f"trigger's outbox on that broker, or send all outbox messages to one broker with {outbox_command('outbox run', history)}"
    )


def by_trigger_and_broker(backlogs: Iterable[OutboxBacklog]) -> dict[tuple[str, ...], list[OutboxBacklog]]:
    """Group backlogs by their trigger and their broker's addresses."""
    groups: dict[tuple[str, ...], list[OutboxBacklog]] = {}
    for backlog in backlogs:
        groups.setdefault((backlog.trigger, *brokers_of(backlog.destination)), []).append(backlog)
    return groups


class StrandedMessageCheck:
    """Warns of one history's stranded messages, once for as long as they stay so. Used by one thread at a time."""

    def __init__(self, history: DocumentHistory, relays: Sequence[Relay]) -> None:
        self._history = history
        self._relays = relays
        self._triggers: set[str] | None = None
        """The triggers that may have messages. The store lists them only once, and heartbeats show the later ones."""
        self._reported: set[tuple[str, ...]] = set()

    def check(self) -> None:
        with suppress(JmsClientError):  # the triggers report an outage, and the next check tries again
            groups = by_trigger_and_broker(self._find_stranded())
            for key in sorted(groups.keys() - self._reported):
                emit(
                    "worker",
                    "outbox_stranded",
                    describe_stranded(self._history, groups[key]),
                    level=logging.WARNING,
                    trigger=key[0],
                )
            self._reported = set(groups)

    def _find_stranded(self) -> list[OutboxBacklog]:
        store = self._history.outbox
        assert store is not None
        if self._triggers is None:
            self._triggers = set(store.triggers())
        workers = relaying_workers(self._history, self._relays)
        self._triggers.update(trigger for worker in workers for trigger in worker.outboxes)
        triggers = self._triggers - {APPLICATION}
        in_use = store.in_use(triggers) if triggers else ()
        backlogs = [backlog for trigger in in_use for backlog in store.backlog_with_delayed(trigger, SYSTEM_CLOCK.wall())]
        return [backlog for backlog in backlogs if is_stranded(backlog, workers)]


class StrandedMessageWatch:
    """Checks a worker's durable histories on a background thread, from construction until `stop`."""

    def __init__(self, histories: Iterable[DocumentHistory], relays: Sequence[Relay], *, has_siblings: bool) -> None:
        durable = {id(history): history for history in histories if history.durable and history.outbox is not None}
        self._checks = [StrandedMessageCheck(history, relays) for history in durable.values()]
        self._checked = SYSTEM_CLOCK.wakeup()
        self._thread = WatcherThread(lambda: self._run(SIBLING_DELAY if has_siblings else 0.0), name="jmsclient-outbox-watch")
        if self._checks:
            self._thread.start()
            self._checked.wait(0.0 if has_siblings else START_TIMEOUT)

    def stop(self) -> None:
        self._thread.stop()

    def _run(self, delay: float) -> None:
        while self._thread.pause(delay):
            for check in self._checks:
                check.check()
            self._checked.wake()
            delay = CHECK_INTERVAL


def _live_worker(heartbeat: Notice) -> RelayingWorker | None:
    try:
        record = json.loads(heartbeat.text)
        if process_state(record["status"], heartbeat.age, record["interval"]) != "alive":
            return None
        return RelayingWorker(set(map(str, record["brokers"])), set(map(str, record["outboxes"])))
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):  # an older release's heartbeat, or none at all
        return None
