"""Warns if workers on different brokers relay one trigger's outbox, because each sends the others' messages to its own broker."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable
from typing import NamedTuple

from jmsclient.clock import monotonic
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError, printable
from jmsclient.events import emit
from jmsclient.history.notices import HEARTBEATS, Notice, NoticeBoard
from jmsclient.worker.status import process_state

CHECK_PERIOD = 60.0
"""Seconds after its start in which a worker reads the others' heartbeats. A worker that starts later does its own check."""
MAX_LIST_LENGTH = 300


class RelayingWorker(NamedTuple):
    """A live worker's servers, and the triggers whose outboxes it relays."""

    brokers: set[str]
    outboxes: set[str]


class SharedOutboxCheck:
    """Compares this worker's `brokers` with those in one history's heartbeats, and warns once for each of its `outboxes` there."""

    def __init__(self, board: NoticeBoard, brokers: list[str], outboxes: Iterable[str]) -> None:
        self._board = board
        self._brokers = brokers
        self._unreported = set(outboxes)
        self._ends_at = monotonic() + CHECK_PERIOD

    def check(self) -> None:
        if not self._brokers or not self._unreported or monotonic() > self._ends_at:
            return
        try:
            heartbeats = self._board.read(HEARTBEATS)
        except JmsClientError:  # the next heartbeat reports the outage and checks again
            return
        for other in map(_live_worker, heartbeats):
            if other is not None and other.brokers and other.brokers.isdisjoint(self._brokers):
                for trigger in sorted(self._unreported & other.outboxes):
                    self._warn(trigger, other)

    def _warn(self, trigger: str, other: RelayingWorker) -> None:
        self._unreported.remove(trigger)
        text = (
            f"the outbox of trigger {display_name(trigger)!r} is relayed to {', '.join(self._brokers)} by this worker and to "
            f"{printable(', '.join(sorted(other.brokers)), MAX_LIST_LENGTH)} by another, so each message can reach either broker; "
            "that is harmless if those addresses lead to one broker or cluster; otherwise remove outbox=True, "
            "or give each broker's workers their own history namespace"
        )
        emit("worker", "outbox_brokers_differ", text, level=logging.WARNING, trigger=trigger)


def _live_worker(heartbeat: Notice) -> RelayingWorker | None:
    try:
        record = json.loads(heartbeat.text)
        if process_state(record["status"], heartbeat.age, record["interval"]) != "alive":
            return None
        return RelayingWorker(set(map(str, record["brokers"])), set(record["outboxes"]))
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):  # an older release's heartbeat, or none at all
        return None
