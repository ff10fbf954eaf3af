"""Finds the decided messages and killed reruns that no worker will take, because the selector has changed (TR-34).

Workers with other selectors may share the trigger, and nothing records the selector of each. So a worker reports only the untaken
messages that its own selector excludes, and only if no other worker's delay can explain them.
"""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import islice
from typing import TypeAlias

from jmsclient.clock import monotonic
from jmsclient.errors import MessageFormatError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.notices import HEARTBEATS, Notice
from jmsclient.history.parked_status import ParkedStatus, is_overdue, status_of
from jmsclient.history.results import ParkedMessage
from jmsclient.history.trigger_records import TriggerRecord, read_facts
from jmsclient.message.envelope import decode
from jmsclient.trigger.reruns.outlook import is_taken_over
from jmsclient.trigger.reruns.scope import RerunScope
from jmsclient.trigger.state.origins import SelectorCheck

MAX_READ = 200
"""The number of decided messages, oldest first, that one search reads."""
STANDSTILL = 60.0
"""The seconds for which other workers must have taken none of the messages. A rate limit or an order key slows down a worker
that looks idle.
"""
_Key: TypeAlias = tuple[str, str, str | None, int]


class UnmatchedMessages:
    """Searches for one trigger. One thread at a time may use it."""

    def __init__(
        self, history: DocumentHistory, trigger: str, selector: str | None, record: TriggerRecord | None, scope: RerunScope
    ) -> None:
        self._history = history
        self._trigger = trigger
        self._selector = SelectorCheck(selector)
        self._record = record
        self._scope = scope
        self._is_excluded: dict[_Key, bool] = {}
        """The last search's results by id, source, decision and attempt, so that each envelope is fetched once."""
        self._unchanged_since = 0.0
        """The time at which the first excluded message appeared, or one of them was last taken."""

    def find(self) -> list[ParkedMessage]:
        """Return the messages as they are listed. Raises HistoryUnavailableError."""
        if not self._selector.text:
            return []
        decided = islice(self._history.list_parked(self._trigger, decided=True), MAX_READ)
        untaken = {(each.id, each.source, each.decision, each.attempt): each for each in decided if self._awaits_worker(each)}
        known = self._is_excluded
        self._is_excluded = {key: known[key] if key in known else self._excludes(parked) for key, parked in untaken.items()}
        excluded_before = {key for key, is_excluded in known.items() if is_excluded}
        if not excluded_before or not excluded_before.issubset(untaken):
            self._unchanged_since = monotonic()
        excluded = [parked for key, parked in untaken.items() if self._is_excluded[key]]
        return self._without_other_workers(excluded) if excluded else []

    def _awaits_worker(self, parked: ParkedMessage) -> bool:
        status = status_of(parked)
        if status is ParkedStatus.ABANDONED:
            return is_taken_over(self._scope, parked) and is_overdue(parked)
        return status is ParkedStatus.UNTAKEN

    def _excludes(self, listed: ParkedMessage) -> bool:
        with suppress(MessageFormatError):  # a join set, which any worker takes, or a copy that the pipeline reports
            parked = self._history.with_envelope(listed)
            return parked is not None and self._selector.excludes(parked, decode(parked.envelope))
        return False

    def _without_other_workers(self, excluded: list[ParkedMessage]) -> list[ParkedMessage]:
        """Leave out the messages whose receiving process still runs, and all while another worker may yet take them."""
        board = self._history.notices
        if board is None or self._record is None:
            return excluded
        others = self._record.other_processes(read_facts(board)[self._trigger])
        if others and monotonic() - self._unchanged_since < STANDSTILL:
            return []
        if others and any(self._shows_delay(heartbeat, others) for heartbeat in board.read(HEARTBEATS)):
            return []
        return [parked for parked in excluded if parked.owner not in others]

    def _shows_delay(self, heartbeat: Notice, processes: set[str]) -> bool:
        """Return whether a heartbeat is of one of these processes, in which the trigger is suspended or busy."""
        with suppress(ValueError, KeyError, TypeError, RecursionError):  # a damaged notice must not hide the gauges
            status = json.loads(heartbeat.text)["status"]
            return status["owner"] in processes and any(
                trigger["state"] == "suspended" or trigger["running"] >= trigger["concurrency"] or trigger["long_runs"]
                for trigger in status["triggers"]
                if trigger["name"] == self._trigger
            )
        return False
