"""Checks of parked messages (TR-34)."""

from __future__ import annotations

import time
from typing import Any

import pytest

from jmsclient.errors import LeaseLostError
from jmsclient.history import Claim, DocumentHistory, Release, Renew, State
from jmsclient.testing.history_conformance.steps import TRIGGER, abandon, park, rule, state


class ParkingChecks:
    """The checks of the messages that a history parks."""

    @rule("TR-34")
    def test_park_stores_first_copy_and_counts_later_copies(self, history: DocumentHistory) -> None:
        abandon(history, "1", token="a")
        assert park(history, "1", "b")
        assert park(history, "1", "b")  # a retry after a lost reply
        for token in "cd":
            assert history.park(TRIGGER, "1", token=token, envelope=b"another", reason="parked").done
        (parked,) = history.in_doubt(TRIGGER)
        assert (parked.trigger, parked.id, parked.source) == (TRIGGER, "1", "JMSMessageID")
        assert (parked.envelope, parked.reason, parked.delivery_count) == (b"\x00\xffwhole", "abandoned", 3)
        assert (parked.copies, parked.attempt) == (2, 1)
        assert 0.0 <= parked.age < 10.0
        assert history.get(TRIGGER, "1") is not None
        assert history.get(TRIGGER, "2") is None

    @rule("TR-34")
    def test_late_completion_by_previous_owner_settles_parked_message(self, history: DocumentHistory) -> None:
        abandon(history, "1", token="a")
        park(history, "1", "b")
        with pytest.raises(LeaseLostError):
            history.complete(TRIGGER, "1", token="b")
        history.complete(TRIGGER, "1", token="a")
        assert state(history, "1") is State.COMPLETED
        assert history.in_doubt() == []
        assert not park(history, "1", "c")  # a further copy is a Duplicate

    @rule("TR-34")
    def test_parked_entry_cannot_be_claimed_released_or_renewed(self, history: DocumentHistory) -> None:
        park(history, "1", "a")
        key: dict[str, Any] = {"trigger": TRIGGER, "id": "1", "token": "a"}
        replies = history.exchange([Claim(**key, take_over=True), Release(**key, to=State.RETRYING), Renew(**key)])
        assert [reply.done for reply in replies] == [False] * 3
        assert state(history, "1") is State.IN_DOUBT
        assert len(history.in_doubt()) == 1

    @rule("TR-34")
    @pytest.mark.parametrize(
        ("before", "parks"),
        [("nothing", True), ("own", True), ("alive", False), ("failed", True), ("retrying", True), ("waiting", False)],
    )
    def test_park_is_refused_while_another_owner_holds_lease(self, history: DocumentHistory, before: str, parks: bool) -> None:
        if before != "nothing":
            history.claim(TRIGGER, "1", token="parker" if before == "own" else "a")
        if before in ("retrying", "waiting"):
            history.release(TRIGGER, "1", token="a", to=State.RETRYING, lease=60.0 if before == "waiting" else 0.0)
        if before == "failed":
            history.release(TRIGGER, "1", token="a", to=State.FAILED)
        assert park(history, "1") is parks
        assert (state(history, "1") is State.IN_DOUBT) is parks
        assert len(history.in_doubt()) == parks

    @rule("TR-34")
    def test_parked_copies_have_no_time_to_live(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a", history_ttl=0.05)
        history.park(TRIGGER, "1", token="a", envelope=b"x", reason="resolver")
        history.claim(TRIGGER, "2", token="a", history_ttl=0.05)
        time.sleep(0.15)
        history.purge_expired()
        assert [parked.id for parked in history.in_doubt()] == ["1"]
        assert (state(history, "1"), state(history, "2")) == (State.IN_DOUBT, None)

    @rule("TR-42")
    def test_completed_parked_message_expires_after_history_ttl(self, history: DocumentHistory) -> None:
        history.park(TRIGGER, "1", token="a", envelope=b"x", reason="resolver")
        history.complete(TRIGGER, "1", token="a", history_ttl=0.05)
        time.sleep(0.15)
        assert state(history, "1") is None

    def test_parked_messages_of_all_triggers_are_listed_oldest_first(self, history: DocumentHistory) -> None:
        keys = [("b{x}:y", "1"), ("a", "2"), ("b{x}:y", "3:é")]
        for trigger, id_ in keys:
            history.park(trigger, id_, token="t", envelope=b"x", reason="r", source="uuid")
            time.sleep(0.002)
        assert [(parked.trigger, parked.id) for parked in history.in_doubt()] == keys
        assert [parked.id for parked in history.in_doubt("a")] == ["2"]
        assert {parked.source for parked in history.in_doubt()} == {"uuid"}
        assert history.in_doubt("none") == []
