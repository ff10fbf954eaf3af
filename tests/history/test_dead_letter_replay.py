"""Tests claims for replayed dead letters. A dead letter is New once, and only for the failed run that it refers to (TR-70)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from jmsclient.history import Claim, DocumentHistory, Reply, State

TRIGGER = "orders"


def done(replies: Sequence[Reply]) -> list[bool]:
    return [reply.done for reply in replies]


def record_failure(history: DocumentHistory, outcome: str | None = "dead_lettered", *, body_hash: bytes | None = None) -> None:
    """Record a failed run of message 1 with the token `first`.

    An `outcome` of None simulates a worker that was killed after sending the dead letter but before completing the entry.
    """
    history.exchange([Claim(trigger=TRIGGER, id="1", token="first", body_hash=body_hash)])
    history.release(TRIGGER, "1", token="first", to=State.FAILED)
    if outcome is not None:
        history.complete(TRIGGER, "1", token="first", outcome=outcome)


def replay_claim(token: str, failed_run: str, **fields: Any) -> Claim:
    return Claim(trigger=TRIGGER, id="1", token=token, failed_run=failed_run, **fields)


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize(
    ("outcome", "failed_run", "is_new"),
    [
        ("dead_lettered", "first", True),
        (None, "first", True),
        ("dead_lettered", "older", False),
        ("dead_lettered", "", False),
        (None, "older", False),
        ("done", "first", False),
        ("failed", "", True),  # written by an older release, which recorded no failed run
        ("failed", "first", False),
        ("done", "", False),
    ],
)
@pytest.mark.slow_except(9)
def test_replayed_dead_letter_is_new_only_for_matching_failed_run(
    history: DocumentHistory, outcome: str | None, failed_run: str, is_new: bool
) -> None:
    record_failure(history, outcome, body_hash=b"as it was")
    before = history.lookup(TRIGGER, "1")
    (reply,) = history.exchange([replay_claim("again", failed_run, body_hash=b"mended")])
    assert reply.done is is_new
    assert reply.entry is not None
    assert before is not None
    assert (reply.entry.state, reply.entry.outcome, reply.entry.token) == (before.state, before.outcome, before.token)
    after = history.lookup(TRIGGER, "1")
    assert after is not None
    assert (after.token, after.attempt, after.body_hash) == (("again", 1, b"mended") if is_new else ("first", 1, b"as it was"))


@pytest.mark.rule("TR-70")
def test_only_one_copy_of_replayed_dead_letter_is_new(history: DocumentHistory) -> None:
    record_failure(history)
    claims = [replay_claim(f"t{number}", "first") for number in range(5)]
    assert done(history.exchange(claims)) == [True, False, False, False, False]
    assert done(history.exchange(claims[:1])) == [True], "its repeat is answered as the first time"
    history.complete(TRIGGER, "1", token="t0")
    assert done(history.exchange([replay_claim("later", "first")])) == [False]


@pytest.mark.rule("TR-70")
def test_released_claim_leaves_dead_letter_replayable(history: DocumentHistory) -> None:
    record_failure(history)
    assert done(history.exchange([replay_claim("never started", "first")])) == [True]
    history.release(TRIGGER, "1", token="never started")
    assert done(history.exchange([replay_claim("again", "first")])) == [True]


@pytest.mark.rule("TR-70")
def test_dead_letter_of_abandoned_run_is_new_after_lease_expires(history: DocumentHistory) -> None:
    history.claim(TRIGGER, "1", token="first", lease=1000.0)
    assert done(history.exchange([replay_claim("again", "first")])) == [False]
    history.renew(TRIGGER, "1", token="first", lease=0.0)
    assert done(history.exchange([replay_claim("again", "older"), replay_claim("again", "first")])) == [False, True]
