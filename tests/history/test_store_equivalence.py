"""Tests that every store replies to random commands exactly as `entries.apply` does.

The Redis script reimplements that function, and the other stores call it. Leases are either long or expired, so the time between
commands does not matter. Time-dependent fields are normalised before the comparison.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any
from uuid import uuid4

import fakeredis
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from jmsclient.history import (
    Abandon,
    Claim,
    Complete,
    Decide,
    DocumentHistory,
    Entry,
    Forget,
    Join,
    Park,
    ParkedMessage,
    Release,
    Renew,
    Reply,
    State,
    open_history,
)
from jmsclient.history.commands import Command
from jmsclient.history.entries import StoredEntry, apply
from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.sql.store import SqlHistory
from tests.support.environment import needs_lua
from tests.support.history import COMPACT, REAL, create_history, trust
from tests.support.random_cases import tries

IDS = st.sampled_from(["1", "1", "1", "2"])
TOKENS = st.sampled_from(["a", "b", "c"])
LEASES = st.sampled_from([0.0, -10.0, 1000.0])
OUTCOMES = st.sampled_from(["done", "dead_lettered", "failed", "joined"])
HASHES = st.sampled_from([None, None, b"", b"\xff", b"\xfe" * 32])
WORDS = st.sampled_from([None, "", "why", "=é"])

COMMANDS = st.one_of(
    st.builds(
        Claim,
        trigger=st.just("t"),
        id=IDS,
        token=TOKENS,
        lease=st.one_of(LEASES, st.none()),
        take_over=st.booleans(),
        delivery_count=st.sampled_from([-1, 1, 7]),
        despite_loss=st.booleans(),
        owner=WORDS,
        body_hash=HASHES,
        decided=st.booleans(),
        failed_run=st.sampled_from([None, None, "", "a", "b", "c"]),
    ),
    st.builds(Complete, trigger=st.just("t"), id=IDS, token=TOKENS, outcome=OUTCOMES, body_hash=HASHES),
    st.builds(
        Release,
        trigger=st.just("t"),
        id=IDS,
        token=TOKENS,
        to=st.sampled_from([None, State.RETRYING, State.FAILED]),
        lease=LEASES,
        reason=WORDS,
        body_hash=HASHES,
    ),
    st.builds(Renew, trigger=st.just("t"), id=IDS, token=TOKENS, lease=st.one_of(LEASES, st.none())),
    st.builds(
        Park,
        trigger=st.just("t"),
        id=IDS,
        token=TOKENS,
        envelope=st.sampled_from([b"one", b"\x00two"]),
        reason=st.sampled_from(["abandoned", "resolver", "in_progress"]),
        delivery_count=st.sampled_from([-1, 1, 7]),
        owner=WORDS,
        body_hash=HASHES,
    ),
    st.builds(
        Join,
        trigger=st.just("t"),
        id=IDS,
        token=TOKENS,
        place=st.sampled_from(["a", "a b"]),
        member=st.sampled_from(["1", "2é"]),
        envelope=st.sampled_from([b"one", b"\x00two"]),
        needed=st.sampled_from([1, 2, 3]),
        expires=st.sampled_from([1000.0, 1000.0, 0.0]),
        failed_run=st.sampled_from([None, None, "", "a", "b", "c"]),
    ),
    st.builds(
        Decide, trigger=st.just("t"), id=IDS, token=TOKENS, decision=st.sampled_from(["new", "new", "duplicate"]), by=st.just("me")
    ),
    st.builds(Abandon, trigger=st.just("t"), id=IDS, token=TOKENS, lease=st.sampled_from([0.0, 5.0, 2000.0])),
    st.builds(Forget, trigger=st.just("t"), id=IDS, token=TOKENS, by=st.just("me")),
)
GROUPS = st.lists(st.lists(COMMANDS, min_size=1, max_size=6), min_size=1, max_size=6)


class Model:
    """The reference model: applies commands to a dictionary at a fixed time."""

    def __init__(self, cautious: bool) -> None:
        self.cautious = cautious
        self.entries: dict[str, StoredEntry] = {}
        self.copies: dict[str, tuple[Any, ...]] = {}

    def exchange(self, commands: list[Command], actual: list[Reply]) -> list[Reply]:
        """Apply the commands. The store's `actual` replies only show which entries it has made compact."""
        return [
            self.apply_command(command, was_compact=bool(reply.entry and reply.entry.compact))
            for command, reply in zip(commands, actual, strict=True)
        ]

    def apply_command(self, command: Command, *, was_compact: bool) -> Reply:
        before = self.entries.get(command.id)
        if was_compact and before is not None and isinstance(command, Forget):
            before = without_details(before)
        after, reply = apply(before, command, 1e6, cautious=self.cautious)
        if after is None:
            self.entries.pop(command.id, None)
        else:
            self.entries[command.id] = after
        if after is None or after.state in (State.COMPLETED, State.JOINED):
            self.copies.pop(command.id, None)
        elif isinstance(command, Park) and reply.done and (before is None or before.state is not State.IN_DOUBT):
            self.copies[command.id] = (command.delivery_count, command.envelope)
        elif isinstance(command, Join) and after is not before:
            more = self.copies.get(command.id, (-1, b""))[1] if before is not None and before.state is State.IN_DOUBT else b""
            self.copies[command.id] = (-1, more + command.frame)
        if reply.done and before is not None and not before.token:  # the store has dropped the token, and repeats the command's
            reply = replace(reply, token=reply.token or command.token)
        return replace(reply, entry=without_details(reply.entry)) if was_compact and reply.entry else reply

    def in_doubt(self) -> list[tuple[Any, ...]]:
        return sorted(self.parked_fields(id_) for id_ in self.copies if self.entries[id_].is_undecided(1e6))

    def decided(self) -> list[tuple[Any, ...]]:
        ids = [id_ for id_ in self.copies if self.entries[id_].decision and self.entries[id_].locked_until <= 1e6]
        return sorted(self.parked_fields(id_) for id_ in ids)

    def parked_fields(self, id_: str) -> tuple[Any, ...]:
        stored = self.entries[id_]
        who = (stored.owner or "", stored.decision or "", stored.decided_by or "")
        return (id_, stored.reason or "", stored.copies, *who, stored.attempt, *self.copies[id_])


def without_details(entry: Any) -> Any:
    """Remove what a compact entry does not keep."""
    return replace(entry, token="", owner=None)


def normalise_times(reply: Reply) -> Reply:
    """Return the reply with its time-dependent fields normalised."""
    return replace(
        reply, fencing_token=min(reply.fencing_token, 1), entry=None if reply.entry is None else entry_shape(reply.entry)
    )


def entry_shape(entry: Entry) -> Entry:
    return replace(
        without_details(entry) if entry.compact else entry,
        compact=False,
        fencing_token=min(entry.fencing_token, 1),
        lease_left=round(entry.lease_left, -2),
        started=0.0,
        updated=0.0,
        decided=0.0,
    )


@pytest.fixture(
    scope="module",
    params=["memory", "sqlite", "sql", pytest.param("fakeredis", marks=[pytest.mark.slow, needs_lua]), *REAL, *COMPACT],
)
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocumentHistory]:
    """Yield one store for all examples. Each example uses its own trigger name, which is faster than opening a new store."""
    match request.param:
        case "fakeredis":
            opened: DocumentHistory = RedisHistory(fakeredis.FakeRedis())
        case "redis" | "valkey" | "postgresql" | "mysql":
            opened = open_history(request.getfixturevalue(f"{request.param}_url"), namespace=uuid4().hex)
        case "redis-compact" | "redis-switching":
            opened = create_history(request.param, request, tmp_path_factory.mktemp("same"))
        case "sql":
            file = tmp_path_factory.mktemp("same") / "shop.db"
            opened = SqlHistory(lambda: sqlite3.connect(file))
        case "sqlite":
            opened = open_history(f"sqlite:{tmp_path_factory.mktemp('same') / 'history.db'}")
        case kind:
            opened = open_history(f"{kind}:")
    with opened:
        yield opened


@pytest.mark.rule("TR-38")
@settings(
    max_examples=tries(300),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(groups=GROUPS, lost=st.booleans())
@pytest.mark.slow
def test_every_store_matches_reference_state_machine(store: DocumentHistory, groups: list[list[Command]], lost: bool) -> None:
    cautious = isinstance(store, RedisHistory) and lost
    if isinstance(store, RedisHistory):
        trust(store, since=time.time() if lost else 0.0)
    model = Model(cautious)
    trigger = uuid4().hex
    fences: dict[str, int] = {}
    for group in groups:
        replies = store.exchange([replace(command, trigger=trigger) for command in group])
        assert [normalise_times(reply) for reply in replies] == [normalise_times(reply) for reply in model.exchange(group, replies)]
        assert_fencing_tokens_increase(group, replies, fences)
    for id_ in ("1", "2"):
        actual, expected = store.lookup(trigger, id_), model.entries.get(id_)
        if actual and actual.compact:
            expected = replace(without_details(expected), fencing_token=0)
        assert (None if actual is None else entry_shape(actual)) == (
            None if expected is None else entry_shape(expected.to_entry(1e6))
        )
    assert sorted(map(parked_fields, store.in_doubt(trigger))) == model.in_doubt()
    assert sorted(map(parked_fields, store.decided(trigger))) == model.decided()
    assert {parked.id for parked in (*store.in_doubt(trigger), *store.decided(trigger))} <= set(model.copies)


def parked_fields(parked: ParkedMessage) -> tuple[Any, ...]:
    who = (parked.owner or "", parked.decision or "", parked.decided_by or "")
    return (parked.id, parked.reason, parked.copies, *who, parked.attempt, parked.delivery_count, parked.envelope)


def assert_fencing_tokens_increase(group: list[Command], replies: list[Reply], fences: dict[str, int]) -> None:
    """Assert that an id's fencing token never decreases while its entry exists (TR-39)."""
    for command, reply in zip(group, replies, strict=True):
        if isinstance(command, Claim) and reply.done:
            assert reply.fencing_token >= fences.get(command.id, 0)
            fences[command.id] = reply.fencing_token
        if isinstance(command, Release) and command.to is None and reply.done:
            fences.pop(command.id, None)
