"""Stores the lease by which the replicas of a trigger elect the one that consumes (TR-71).

A lease is a record of the kind `lease`, whose value is a JSON object. All leases are stored under one reserved trigger name, so
that one call reads those of a whole worker, and so that a lease does not count as an entry of its trigger.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, fields
from typing import Literal, NamedTuple

from jmsclient.history.commands import Entry, Replace
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.ids import LEASE_TRIGGER
from jmsclient.history.tokens import new_token

KIND = "lease"
LEASE_TTL = 1200.0
"""Seconds for which a lease outlives its last renewal. That is longer than any standby waits for its holder."""

LeaseState = Literal["consuming", "paused", "offered", "released"]
"""The holder is consuming, is not, is suspended and ready to hand its queue over, or has returned all its messages."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Lease:
    """The active replica's report to the standbys."""

    owner: str = "an unknown process"
    holder: str = ""
    """The token of the lane that holds the lease, because one process can run several replicas."""
    state: LeaseState = "paused"
    term: int = 0
    """Counts the holder's consumers. It rises when the holder reconnects."""
    is_sole_consumer: bool = False
    """Whether the broker counted no consumer before the holder opened its own."""
    other_consumers: int = 0
    """The number of consumers that the broker counted before the holder opened its own, less those that have left since."""
    has_groups: bool = False
    """Whether the messages have groups that the broker keeps, so that all replicas consume."""
    has_successor: bool = False
    """Whether a healthy standby has accepted the holder's offer. This is the only field that a standby writes."""
    follows_failures: bool = False
    """Whether the lease was released because failures had suspended its holder."""
    is_on_trial: bool = False
    """Whether unknown outcomes have suspended the holder or its predecessor, and no call has had a known outcome since."""
    awaits_messages: bool = False
    """Whether the holder has requested messages, and its buffer is empty."""
    finished: int = 0
    """The number of messages that the holder has finished."""
    running: Sequence[int] = ()
    """The fingerprints of the holder's oldest running messages, which some brokers still show to a browser."""
    servers: Sequence[str] = ()
    """A hash of each server in the holder's URL."""
    other_servers: Sequence[str] = ()
    """The hashes of the servers that have proved to belong to other brokers, which have a source of the same name."""


class StoredLease(NamedTuple):
    """A lease as the history holds it. `age` is the seconds since `version` was written."""

    lease: Lease
    version: str
    age: float = 0.0


class LeaseWrite(NamedTuple):
    """A lease that is to replace the version `expected`. If that is None, there must be no lease."""

    id: str
    lease: Lease
    expected: str | None


_FIELDS = tuple(field.name for field in fields(Lease))


def lease_id(*scope: str | Sequence[str] | None) -> str:
    """Return the id of the lease that the replicas with these values share."""
    return hashlib.sha256(json.dumps(scope).encode()).hexdigest()[:32]


def read_leases(history: DocumentHistory, ids: Sequence[str]) -> list[StoredLease | None]:
    """Read leases in one call. Raises HistoryUnavailableError."""
    return [_decode(entry) for entry in history.lookup_many(LEASE_TRIGGER, [(each, KIND) for each in ids])]


def write_leases(history: DocumentHistory, writes: Sequence[LeaseWrite]) -> list[StoredLease | None]:
    """Write the leases that are unchanged in one call, and return all as they are stored now. Raises HistoryUnavailableError."""
    commands = [
        Replace(
            trigger=LEASE_TRIGGER,
            id=write.id,
            source=KIND,
            token=new_token(),
            value=_encode(write.lease),
            expected=write.expected,
            history_ttl=LEASE_TTL,
        )
        for write in writes
    ]
    return [
        StoredLease(write.lease, command.token) if reply.done else _decode(reply.entry)
        for write, command, reply in zip(writes, commands, history.exchange(commands), strict=True)
    ]


def _encode(lease: Lease) -> bytes:
    return json.dumps({name: getattr(lease, name) for name in _FIELDS}, separators=(",", ":")).encode()


def _decode(entry: Entry | None) -> StoredLease | None:
    """Return an entry's lease without the fields that a later release has added. An unreadable one has an unknown holder."""
    if entry is None:
        return None
    try:
        values = json.loads(entry.value or b"")
        lease = Lease(**{name: values[name] for name in _FIELDS if name in values})
    except (ValueError, TypeError, RecursionError):
        lease = Lease()
    return StoredLease(lease, entry.token, entry.updated)
