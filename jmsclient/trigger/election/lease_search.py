"""Finds the leases that replicas with another URL, trigger name or spelling of the selector hold on the same messages.

Each replica announces its lease in a notice before it reads the announcements. So of two replicas that start together,
at least one finds the other's lease, and needs it as well as its own.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from jmsclient.clock import Clock
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.notices import NoticeBoard
from jmsclient.history.replica_leases import LEASE_TTL, StoredLease
from jmsclient.history.trigger_records import TriggerFacts, read_facts
from jmsclient.trigger.election.lease_calls import LeaseCalls
from jmsclient.trigger.election.lease_scope import LeaseScope, is_remote, is_same_selector
from jmsclient.trigger.election.rules import SILENCE, UNCOUNTED_TIMEOUT, is_renewed

ANNOUNCEMENTS = "leases.1"
"""The subject of the notices. Each is named after a lease, and holds its `LeaseScope` as a JSON object."""
ANNOUNCE_INTERVAL = 60.0
START_TIMEOUT = 10.0
"""Seconds after its announcement in which a starting replica is expected to write its lease."""


class OtherLease(NamedTuple):
    """A lease on a source of the same name. `announced` is the age of its announcement."""

    scope: LeaseScope
    announced: float
    stored: StoredLease | None

    @property
    def is_in_use(self) -> bool:
        """Whether a replica holds the lease or is about to, or its standbys may still be waiting to take it over."""
        stored = self.stored
        is_unwritten = stored is None or stored.age > self.announced
        if is_unwritten and self.announced < START_TIMEOUT:
            return True
        return stored is not None and stored.age < (SILENCE if stored.lease.state == "released" else UNCOUNTED_TIMEOUT)


class LeaseSearch:
    """Searches for one replica. `count_consumers` returns the number of consumers that may hold its messages, if that is known."""

    def __init__(self, own: LeaseScope, calls: LeaseCalls, count_consumers: Callable[[], int | None], clock: Clock) -> None:
        self.own = own
        self.neighbours: list[LeaseScope] = []
        """The running triggers that consume the source beside this one, with another selector or on purpose."""
        self._calls = calls
        self._count_consumers = count_consumers
        self._clock = clock
        self._has_searched = False
        self._due_at = -math.inf

    def repeat(self) -> None:
        """Search again at the next `update`, because the history was unavailable, and may have lost the announcements."""
        self._has_searched = False
        self._due_at = -math.inf

    def note_broker(self, instance: str | None) -> None:
        """Announce the lease again if a reconnect has led to a broker with another id."""
        if instance != self.own.instance:
            self.own = self.own._replace(instance=instance)
            self._due_at = -math.inf

    def update(self, *, is_holder: bool) -> list[LeaseScope]:
        """Announce the lease if that is due, and return the further leases that the replica needs. Raises ConnectionLostError."""
        board = self._calls.board
        if board is None or self._clock.monotonic() < self._due_at:
            return []
        needed = self._announce_and_search(board, must_search=not (self._has_searched or is_holder))
        self._due_at = self._clock.monotonic() + ANNOUNCE_INTERVAL
        return needed

    def _announce_and_search(self, board: NoticeBoard, *, must_search: bool) -> list[LeaseScope]:
        """Give up after a second failure, because a store may keep leases but no notices, as with a missing table."""
        for _ in range(2 if must_search else 1):
            with suppress(HistoryUnavailableError):
                board.post(ANNOUNCEMENTS, self.own.id, json.dumps(self.own._asdict()), LEASE_TTL)
                needed = self._search(board) if must_search else []
                self._has_searched |= must_search
                return needed
        return []

    def _search(self, board: NoticeBoard) -> list[LeaseScope]:
        own, count = self.own, cache(self._count_consumers)
        records = read_facts(board)
        announced = {scope.id: (scope, age) for scope, age in _announcements(board) if scope.has_source_of(own)}
        announced.pop(own.id, None)
        own_stored, *stored = self._calls.read.alone([own.id, *announced])
        others = [OtherLease(scope, age, lease) for (scope, age), lease in zip(announced.values(), stored, strict=True)]
        others = [other for other in others if self._is_local(other) or not own.is_on_other_broker_than(other.scope)]
        is_any_name = not _shares_source_on_purpose(own, records, self._calls.trigger_names)
        needed = []
        self.neighbours = []
        for other in others:
            name = other.scope.trigger
            is_same_trigger = name == own.trigger or (is_any_name and name not in self._calls.trigger_names)
            if is_same_trigger and is_same_selector(other.scope.selector, own.selector):
                if self._is_local(other) or (self._may_be_local(other, count) and not _is_other_holder(own_stored, other.stored)):
                    needed.append(other.scope)
            elif other.is_in_use and (self._is_local(other) or self._may_be_local(other, count)):
                self.neighbours.append(other.scope)
        return needed

    def _is_local(self, other: OtherLease) -> bool:
        """Return whether the lease's URL, or that of its holder, shares a server with this replica's."""
        own = self.own.server_hashes
        return not is_remote(other.scope.server_hashes, own) or (
            other.stored is not None and not own.isdisjoint(other.stored.lease.servers)
        )

    def _may_be_local(self, other: OtherLease, count_consumers: Callable[[], int | None]) -> bool:
        """Return whether the replicas of a lease with an unrelated URL may be using this broker now.

        A missing consumer may mean that the holder was just killed. So it counts only if the broker has neither an id nor a name.
        """
        is_consuming = other.stored is not None and other.stored.lease.state == "consuming"
        is_anonymous = not (self.own.instance or self.own.broker_name)
        return other.is_in_use and not (is_anonymous and is_consuming and count_consumers() == 0)


def _is_other_holder(own: StoredLease | None, other: StoredLease | None) -> bool:
    """Return whether this replica's own lease has a live holder that does without the other lease."""
    return own is not None and is_renewed(own) and (other is None or other.lease.holder != own.lease.holder)


def _shares_source_on_purpose(own: LeaseScope, records: Mapping[str, TriggerFacts], declared: Container[str]) -> bool:
    """Return whether the application has a second trigger for the same messages. A former name may then be that one's."""
    return any(
        is_same_selector(selector, own.selector)
        for name, facts in records.items()
        if name != own.trigger and name in declared
        for selector in recorded_selectors(facts, own.address)
    )


def recorded_selectors(facts: TriggerFacts, address: str) -> Iterator[str | None]:
    """Yield the selector with which a trigger consumes this address, if it does."""
    with suppress(ValueError, TypeError, RecursionError):
        addresses, selector, *_ = json.loads(facts.sources or "")
        if address in addresses:
            yield selector and str(selector)


def _announcements(board: NoticeBoard) -> Iterator[tuple[LeaseScope, float]]:
    for notice in board.read(ANNOUNCEMENTS):
        with suppress(ValueError, KeyError, TypeError, RecursionError):  # a damaged notice must not keep a worker from starting
            values = json.loads(notice.text)
            values["servers"] = list(map(str, values["servers"]))
            values["instance"] = str(values["instance"] or "")
            yield LeaseScope(*(values[name] for name in LeaseScope._fields)), notice.age
