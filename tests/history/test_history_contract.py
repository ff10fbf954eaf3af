"""Runs the published contract checks on every kind of history, and tests entries that only a later release can write."""

from __future__ import annotations

import pytest

from jmsclient import Status
from jmsclient.history import Claim, Complete, DocumentHistory, Park, Release, Renew, State
from jmsclient.testing.history_conformance import HistoryConformanceSuite, OutboxConformanceSuite
from jmsclient.testing.history_conformance.steps import TRIGGER, abandon, park
from tests.support.history import Forge


class TestHistories(HistoryConformanceSuite):
    pass


class TestOutboxes(OutboxConformanceSuite):
    pass


def test_only_the_memory_history_is_not_durable(history: DocumentHistory) -> None:
    assert history.durable is (type(history).__name__ != "MemoryHistory")


@pytest.mark.rule("TR-47")
@pytest.mark.parametrize("earlier", [None, b"e" * 32], ids=["no_hash", "earlier_hash"])
def test_failure_stores_its_body_hash_and_a_brief_claim_returns_it(history: DocumentHistory, earlier: bytes | None) -> None:
    failure = {"trigger": TRIGGER, "token": "a", "body_hash": b"f" * 32}
    ends = [Complete(id="1", outcome="given_up", **failure), Release(id="2", to=State.FAILED, **failure), Park(id="3", **failure)]
    history.exchange([Claim(trigger=TRIGGER, id=end.id, token="a", body_hash=earlier) for end in ends])
    assert all(reply.done for reply in history.exchange(ends))
    replies = history.exchange([Claim(trigger=TRIGGER, id=end.id, token="b", brief=True) for end in ends])
    assert [reply.entry.body_hash for reply in replies] == [b"f" * 32] * 3


@pytest.mark.rule("TR-41")
def test_stored_entry_without_a_lease_cannot_be_taken_over_until_the_history_ttl_expires(
    history: DocumentHistory, forge: Forge
) -> None:
    history.claim(TRIGGER, "1", token="a", lease=0.0, history_ttl=500.0)
    forge(history, TRIGGER, "1", lease=None)
    refused = history.claim(TRIGGER, "1", token="b", take_over=True)
    assert not refused.claimed
    for entry in (refused.entry, history.lookup(TRIGGER, "1")):
        assert entry is not None
        assert 490.0 < entry.lease_left <= 500.0


@pytest.mark.rule("TR-41")
def test_claim_of_a_parked_message_without_a_lease_ends_after_the_history_ttl(history: DocumentHistory) -> None:
    """The entry never expires, so a worker that died would otherwise hold the message for ever."""
    abandon(history, "1")
    park(history, "1")
    history.decide(TRIGGER, "1", Status.NEW, "ada")
    assert history.exchange([Claim(trigger=TRIGGER, id="1", token="a", decided=True, lease=None, history_ttl=500.0)])[0].done
    entry = history.lookup(TRIGGER, "1")
    assert entry is not None
    assert entry.lease_left == pytest.approx(500.0, abs=60.0)


@pytest.mark.parametrize("forged", [{"version": 2}, {"version": 2, "state": "suspended"}], ids=["known_state", "new_state"])
def test_entry_of_unknown_version_is_returned_but_never_changed(
    history: DocumentHistory, forge: Forge, forged: dict[str, object], request: pytest.FixtureRequest
) -> None:
    if "state" in forged and "memory" in request.node.name:
        forged = {"version": 2, "state": State.UNKNOWN}  # the memory history stores states as enum members, not text
    history.claim(TRIGGER, "1", token="a", lease=0.0)
    forge(history, TRIGGER, "1", **forged)
    key = {"trigger": TRIGGER, "id": "1", "token": "a"}
    commands = [
        Claim(**key, take_over=True),
        Complete(**key),
        Release(**key),
        Release(**key, to=State.FAILED),
        Renew(**key),
        Park(**key, envelope=b"x"),
    ]
    for reply in history.exchange(commands):
        assert not reply.done
        assert reply.entry is not None
        assert reply.entry.version == 2
        assert reply.entry.state is (State.UNKNOWN if "state" in forged else State.PROCESSING)
