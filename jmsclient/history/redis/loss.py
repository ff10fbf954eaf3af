"""Keeps what a process knows of the loss marks, which `mark.lua` describes, and reports each data loss once (TR-53)."""

from __future__ import annotations

import logging
import math
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from jmsclient.events import emit

MARK_MISSING, MARK_CHANGED = 1, 2
NO_DATA_LOSS = b"0"
"""The value that `jmsclient history trust` stores as the time of the last data loss. It means that nothing was lost."""
STAMP_FIELDS = 1024
"""The number of a mark's fields for write stamps. Two processes that share one may miss a loss, but cannot report a false one."""


@dataclass(slots=True)
class KnownMark:
    """A loss mark as of the server's last response. `checked_at` and `alarm_since` are monotonic times."""

    stamp_field: str = field(default_factory=lambda: f"w{secrets.randbelow(STAMP_FIELDS)}")
    stamp: int = 0
    lost_at: bytes | None = None
    generation: bytes | None = None
    checked_at: float = -math.inf
    alarm_since: float = -math.inf
    loss_times: set[bytes] = field(default_factory=set)
    """All times of data loss seen so far. The latest is not enough, because replies may arrive out of order."""

    def script_arguments(self) -> tuple[str, int, bytes]:
        return self.stamp_field, self.stamp, self.lost_at or b""


class LossMarks:
    """The known marks of one history, by key. Thread-safe. `on_loss` is called before a new data loss is recorded."""

    def __init__(self, display_name: str, trust_command: Callable[[], str], on_loss: Callable[[], None]) -> None:
        self._display_name = display_name
        self._trust_command = trust_command
        self._on_loss = on_loss
        self._lock = threading.Lock()  # guards `loss_times`
        self._marks: dict[str, KnownMark] = {}

    def __getitem__(self, key: str) -> KnownMark:
        return self._marks.get(key) or self._marks.setdefault(key, KnownMark())

    def record(self, key: str, header: Sequence[Any]) -> None:
        """Record the first item of the script's result.

        Only the first script call after a loss reports a change. Other processes detect the loss by its new time.
        """
        now, change, lost_at, is_alarm, stamp, generation = header[:6]
        mark = self[key]
        if lost_at not in mark.loss_times:
            self._report(mark, change, lost_at)
        mark.lost_at, mark.stamp, mark.checked_at = lost_at, max(mark.stamp, stamp), time.monotonic()
        mark.generation = generation
        mark.alarm_since = mark.checked_at - (int(now) - int(lost_at)) / 1e6 if is_alarm else -math.inf

    def _report(self, mark: KnownMark, change: int, lost_at: bytes) -> None:
        with self._lock:
            seen = mark.loss_times
            is_new = lost_at not in seen and lost_at != NO_DATA_LOSS
            server_changed = bool(seen) or change == MARK_CHANGED
            if is_new and server_changed:
                self._on_loss()
            seen.add(lost_at)
        if is_new and (server_changed or change == MARK_MISSING):
            text = (
                "restarted, failed over or was emptied, and may have lost"
                if server_changed
                else "is new or was emptied, which deletes"
            )
            emit(
                "history",
                "history_lost",
                f"history {self._display_name} {text} entries, parked messages and unsent outbox messages. "
                "Until history_ttl has passed, redelivered messages with no entry are In Doubt or go to the resolver. "
                f"If this is a new installation or nothing was lost, run {self._trust_command()}",
                level=logging.WARNING if server_changed else logging.INFO,
                history=self._display_name,
                reason="changed" if server_changed else "missing",
            )
