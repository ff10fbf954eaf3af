"""Tests `entries.apply` in situations that are hard to produce with a real store, such as data loss (TR-41, TR-53)."""

from __future__ import annotations

import pytest

from jmsclient.history import Claim
from jmsclient.history.commands import Command, State
from jmsclient.history.entries import apply


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(
    ("count", "despite_loss", "claims"),
    [(1, False, True), (2, False, False), (-1, False, False), (2, True, True), (-1, True, True)],
)
def test_cautious_store_claims_only_a_first_delivery(count: int, despite_loss: bool, claims: bool) -> None:
    # `take_over` permits rerunning abandoned messages. It does not permit running messages whose entries may be lost.
    command = Claim(trigger="t", id="1", token="a", delivery_count=count, take_over=True, despite_loss=despite_loss)
    after, reply = apply(None, command, 10.0, cautious=True)
    assert (reply.done, reply.cautious, reply.entry) == (claims, True, None)
    assert (after is not None) is claims


@pytest.mark.rule("TR-39")
def test_fencing_token_increases_when_clock_moves_backwards() -> None:
    first, _ = apply(None, Claim(trigger="t", id="1", token="a", lease=-5.0), 10.0)
    assert first is not None
    assert first.fencing_token == 10_000_000
    second, _ = apply(first, Claim(trigger="t", id="1", token="b", take_over=True), 9.0)  # the store's clock was set back
    assert second is not None
    assert second.fencing_token == 10_000_001


def test_apply_rejects_unknown_command_type() -> None:
    with pytest.raises(TypeError, match="not a history command"):
        apply(None, Command(trigger="t", id="1", token="a"), 0.0)


@pytest.mark.rule("TR-41")
def test_claim_without_a_lease_holds_until_the_entry_expires() -> None:
    stored, _ = apply(None, Claim(trigger="t", id="1", token="a", lease=None, history_ttl=50.0), 10.0)
    assert stored is not None
    assert (stored.state, stored.lease_until, stored.locked_until, stored.expires_at) == (State.PROCESSING, None, 60.0, 60.0)
