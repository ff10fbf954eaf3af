"""The parts of a namespace that show whether a trigger has run in it. A worker reads them at its start (TR-33)."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from jmsclient.history.notices import NoticeBoard
from jmsclient.history.outbox import OutboxStore


class EntrySearch(NamedTuple):
    """The triggers for which a search has found entries. Unless it `is_complete`, the others may have entries too."""

    found: set[str]
    is_complete: bool = True


@dataclass(frozen=True, kw_only=True, slots=True)
class NamespaceView:
    """One namespace of an open history, through that history's connections. Each call may raise HistoryUnavailableError."""

    name: str
    notices: NoticeBoard | None
    outbox: OutboxStore | None
    search_entries: Callable[[Collection[str]], EntrySearch]

    def has_unsent(self, trigger: str) -> bool:
        outbox = self.outbox
        return outbox is not None and bool(outbox.in_use([trigger])) and bool(outbox.backlog_with_delayed(trigger, 0.0))
