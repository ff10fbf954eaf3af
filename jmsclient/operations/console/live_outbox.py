"""Reads the present state of the outbox for an open page (TR-82, OP-9). Thread-safe."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MAX_LISTED_KEYS, MessageKey, digest
from jmsclient.operations.console.outbox import REFUSED, group_rows, key_of, reason_of
from jmsclient.operations.console.text import Json
from jmsclient.operations.console.unsent import UNSENT, HeldMessages, StoredQueue, first_waiting, stored_queues
from jmsclient.operations.refused_messages import Refusal

MAX_POLLED = 1000
"""With more refused and held messages than this, a poll reads them again only after their numbers have changed."""


class _StuckMessages(NamedTuple):
    counts: object
    refused: dict[MessageKey, Refusal]
    held: HeldMessages
    groups: list[Json]
    version: str


class LiveOutbox:
    """The refused and held messages as they were last read."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._last: _StuckMessages | None = None

    def expire(self) -> None:
        self._last = None

    def current(self, triggers: Collection[str], keys: Collection[MessageKey], version: str) -> tuple[dict[MessageKey, Json], Json]:
        """Return the rows of these keys, and the totals. The groups are left out if the page has their `version`."""
        queues = stored_queues(self._deployment, triggers)
        stuck = self._stuck_messages(queues)
        found: dict[MessageKey, Refusal] = {key: stuck.refused[key] for key in keys if key in stuck.refused}
        if len(found) < len(keys):  # a page lists only the first unsent messages of a queue
            for stored in queues:
                found |= stuck.held.first(stored.queue, len(keys))
                found |= first_waiting(stored, len(keys))
        rows = {key: _row(found.get(key), is_refused=key in stuck.refused) for key in keys}
        counts = {
            each.name: {"waiting": each.backlog.waiting, "held": each.backlog.held, "age": each.backlog.age} for each in queues
        }
        return rows, {"queues": counts, "version": stuck.version} | ({} if version == stuck.version else {"refused": stuck.groups})

    def _stuck_messages(self, queues: Sequence[StoredQueue]) -> _StuckMessages:
        counts = {each.queue: (each.backlog.refused, each.backlog.held) for each in queues if each.backlog.refused}
        last = self._last
        if last is not None and last.counts == counts and sum(map(sum, counts.values())) > MAX_POLLED:
            return last
        refusals = (
            Refusal(each.store, stored)
            for each in queues
            if each.backlog.refused
            for stored in each.store.refused(each.queue, MAX_LISTED_KEYS)
        )
        refused = {key_of(refusal): refusal for refusal in refusals}
        held = HeldMessages(queues)
        groups = group_rows(refused, held.count_behind)
        self._last = stuck = _StuckMessages(counts, refused, held, groups, digest(groups))
        return stuck


def _row(message: Refusal | None, *, is_refused: bool) -> Json:
    return {"state": "gone"} if message is None else {"state": REFUSED if is_refused else UNSENT, "text": reason_of(message)}
